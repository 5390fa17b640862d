//! PostgreSQL as a Fencelock store.
