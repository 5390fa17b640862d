//! Checks the source tree: dependencies, layers, documentation links, releases and test scripts.

mod boundaries;
mod command;
mod features;
mod install;
mod layers;
mod links;
mod releases;
mod report;
mod unlisted_breaks;
