//! Reads the token for `renew` and `release`.

use std::env;
use std::io::{self, Read};

use crate::args::TokenArgs;
use crate::base::exit::Exit;
use crate::base::failure::Failure;
use crate::locking::credential::Credential;

/// Reads the token: `--token`, standard input for `--token -`, else `FENCELOCK_TOKEN`.
///
/// # Errors
/// Fails if the token is missing or invalid. An invalid variable is a configuration error.
pub(super) fn read(arguments: &TokenArgs) -> Result<Credential, Failure> {
    match arguments.token.as_deref() {
        Some("-") => {
            let input = from_input()?;
            parse(input.trim(), "--token -")
        }
        Some(token) => parse(token, "--token"),
        None => from_environment(),
    }
}

fn from_environment() -> Result<Credential, Failure> {
    let Some(token) = env::var_os(VARIABLE) else {
        return Err(Failure::usage(
            "no token given; set FENCELOCK_TOKEN to the output of `acquire`, or pipe it to \
             `--token -`",
        ));
    };

    let text = token.to_str().unwrap_or_default();
    parse(text, VARIABLE).map_err(|failure| failure.with_code(Exit::Config))
}

fn parse(text: &str, place: &str) -> Result<Credential, Failure> {
    // The text is not repeated: it may be most of a secret.
    text.parse().map_err(|error| Failure::usage(format!("{place}: {error}")))
}

fn from_input() -> Result<String, Failure> {
    let mut text = String::new();
    io::stdin().lock().take(BYTES_MAX).read_to_string(&mut text).map_err(|error| {
        Failure::usage(format!("--token -: can't read standard input: {error}"))
    })?;
    Ok(text)
}

const VARIABLE: &str = "FENCELOCK_TOKEN";
/// Enough for a ticket with the longest names and value.
const BYTES_MAX: u64 = 128 * 1024;
