//! Checks the source tree: dependencies, layers, documentation links and the safety table.

mod boundaries;
mod layers;
mod links;
mod safety;
