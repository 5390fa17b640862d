//! Parsing of URLs, variables and password files.
