//! Checks the source tree: dependencies, layers, documentation links, releases and the safety table.

mod boundaries;
mod install;
mod layers;
mod links;
mod releases;
mod report;
mod safety;
