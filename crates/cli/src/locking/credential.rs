//! The secret that `acquire` prints and that `renew` and `release` accept.

use std::str::FromStr;

use fencelock::{
    Client,
    error::ParseTokenError,
    sync::Names,
    token::{Ticket, Token, TokenLease},
};

use crate::base::exit::Exit;
use crate::base::failure::Failure;

/// Identifies a lease to another process.
#[derive(Debug)]
pub(crate) enum Credential {
    Token(Token),
    /// Used only where a token is not enough: for a chosen token in a redislock dialect.
    Ticket(Ticket),
}

impl Credential {
    pub(crate) fn token(&self) -> Token {
        match self {
            Self::Token(token) => *token,
            Self::Ticket(ticket) => ticket.token(),
        }
    }

    /// Returns the secret as one line of text.
    pub(crate) fn reveal(&self) -> String {
        match self {
            Self::Token(token) => token.reveal(),
            Self::Ticket(ticket) => ticket.to_text(),
        }
    }

    /// Returns the lease on `names`. Fails if a ticket was issued for other names.
    pub(crate) fn lease(&self, client: &Client, names: &Names) -> Result<TokenLease, Failure> {
        match self {
            Self::Token(token) => Ok(client.lease(names.clone(), *token)),
            Self::Ticket(ticket) if ticket.names() == names => Ok(client.ticket_lease(ticket)),
            Self::Ticket(ticket) => {
                let message = format!("the token is for {}, not {names}", ticket.names());
                Err(Failure::new(Exit::Lost, message))
            }
        }
    }
}

impl From<Ticket> for Credential {
    fn from(ticket: Ticket) -> Self {
        if ticket.version() == 1 { Self::Token(ticket.token()) } else { Self::Ticket(ticket) }
    }
}

impl FromStr for Credential {
    type Err = ParseTokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse::<Ticket>() {
            Ok(ticket) => Ok(Self::from(ticket)),
            Err(_) => text.parse().map(Self::Token),
        }
    }
}
