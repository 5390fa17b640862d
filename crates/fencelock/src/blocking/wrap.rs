//! Macros that generate a blocking wrapper from a list of an async type's methods.
//!
//! To add a type, declare its struct in `blocking!` and list its methods in these sections. The
//! generated documentation links to the async method.
//!
//! | Section | Wraps |
//! |---|---|
//! | `settings` | Builder options, such as `fn ttl(self, ..) -> Self` |
//! | `gets` | Getters that perform no I/O |
//! | `calls` | Methods with no I/O and no result |
//! | `waits` | `async fn(&self)` |
//! | `within` | The same with a timeout: `fn lost_within of lost -> ..` |
//! | `grants` | Methods that return a guard, which is wrapped in turn |
//! | `ends` | `async fn(self)` |
//!
//! Common methods are in `common.rs`. A guard that supports scoped work needs `impl_scope!`
//! (`scope.rs`), and a new return type needs an implementation in `in_child.rs`.

/// Generates a blocking wrapper. All sections are optional, but must appear in the order above.
macro_rules! blocking {
    (
        $(#[$meta:meta])*
        pub struct $name:ident of $inner:path;
        $($sections:tt)*
    ) => {
        $(#[$meta])*
        pub struct $name {
            // Declared first, because dropping it may need the driver.
            pub(super) inner: $inner,
            pub(super) driver: fencelock_store::rt::Driver,
        }

        impl $name {
            #[allow(dead_code)] // Some are made by their owner's file.
            pub(super) fn of(inner: $inner, driver: &fencelock_store::rt::Driver) -> Self {
                Self { inner, driver: driver.clone() }
            }
        }

        $crate::blocking::wrap::methods! { $name; $($sections)* }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Debug::fmt(&self.inner, f)
            }
        }
    };
}

/// Adds methods to an existing wrapper, using the same sections.
macro_rules! methods {
    (
        $name:ident;
        $(settings { $(fn $set:ident($($set_arg:ident: $set_type:ty),*);)* })?
        $(gets { $(fn $get:ident() -> $get_out:ty;)* })?
        $(calls { $(fn $call:ident();)* })?
        $(waits { $(fn $wait:ident($($wait_arg:ident: $wait_type:ty),*) -> $wait_out:ty;)* })?
        $(within { $(fn $within:ident of $watched:ident -> $within_out:ty;)* })?
        $(grants { $(fn $grant:ident($($grant_arg:ident: $grant_type:ty),*) -> $grant_out:ident;)* })?
        $(ends { $(fn $end:ident() -> $end_out:ty;)* })?
    ) => {
        impl $name {
            $($(
                #[doc = concat!("Same as ", $crate::blocking::wrap::async_link!($name, $set), ".")]
                pub fn $set(self, $($set_arg: $set_type),*) -> Self {
                    Self { inner: self.inner.$set($($set_arg),*), driver: self.driver }
                }
            )*)?

            $($(
                #[doc = concat!("Same as ", $crate::blocking::wrap::async_link!($name, $get), ".")]
                #[must_use]
                pub fn $get(&self) -> $get_out {
                    self.inner.$get()
                }
            )*)?

            $($(
                #[doc = concat!("Same as ", $crate::blocking::wrap::async_link!($name, $call), ".")]
                pub fn $call(&self) {
                    self.inner.$call();
                }
            )*)?

            $($(
                #[doc = concat!("Blocking version of ", $crate::blocking::wrap::async_link!($name, $wait), ".")]
                pub fn $wait(&self, $($wait_arg: $wait_type),*) -> $wait_out {
                    let done = self.driver.wait(self.inner.$wait($($wait_arg),*));
                    done.unwrap_or_else($crate::blocking::in_child::InChild::in_child)
                }
            )*)?

            $($(
                #[doc = concat!("Blocking version of ", $crate::blocking::wrap::async_link!($name, $watched), " that returns `None` on timeout.")]
                #[must_use]
                pub fn $within(&self, span: std::time::Duration) -> Option<$within_out> {
                    let limited = fencelock_store::rt::timeout(span, self.inner.$watched());
                    self.driver.wait(limited).flatten()
                }
            )*)?

            $($(
                #[doc = concat!("Blocking version of ", $crate::blocking::wrap::async_link!($name, $grant), ".")]
                ///
                /// # Errors
                #[doc = concat!("Same as ", $crate::blocking::wrap::async_link!($name, $grant), ".")]
                pub fn $grant(
                    &self,
                    $($grant_arg: $grant_type),*
                ) -> Result<$grant_out, $crate::types::Error> {
                    let granted = self.driver.wait(self.inner.$grant($($grant_arg),*));
                    granted
                        .unwrap_or_else($crate::blocking::in_child::InChild::in_child)
                        .map(|inner| $grant_out::of(inner, &self.driver))
                }
            )*)?

            $($(
                #[doc = concat!("Blocking version of ", $crate::blocking::wrap::async_link!($name, $end), ".")]
                pub fn $end(self) -> $end_out {
                    let done = self.driver.wait(self.inner.$end());
                    done.unwrap_or_else($crate::blocking::in_child::InChild::in_child)
                }
            )*)?
        }
    };
}

/// Returns a documentation link to a method of the async type with this name.
macro_rules! async_link {
    ($name:ident, $method:ident) => {
        concat!(
            "[`",
            stringify!($name),
            "::",
            stringify!($method),
            "`]",
            "(crate::blocking::wrap::async_types::",
            stringify!($name),
            "::",
            stringify!($method),
            ")"
        )
    };
}

/// Gives the async types one path, for [`async_link`].
#[cfg(doc)]
pub(crate) mod async_types {
    pub(crate) use crate::{client::Client, guard::*, primitives::*};
}

pub(super) use {async_link, blocking, methods};
