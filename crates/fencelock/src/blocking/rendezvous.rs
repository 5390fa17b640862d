//! Blocking latches and barriers.

use super::{common::options, wrap::blocking};
use crate::{primitives::BarrierWaitResult, types::Error};

blocking! {
    /// A countdown latch. The blocking version of [`fencelock::sync::Latch`](crate::sync::Latch).
    ///
    /// # Examples
    ///
    /// ```
    /// let locks = fencelock::blocking::connect("memory:")?;
    /// let ready = locks.latch("ready", 1);
    /// ready.count_down_as("loader-1")?;
    /// ready.wait()?;
    /// assert_eq!(ready.remaining()?, 0);
    /// # Ok::<(), fencelock::Error>(())
    /// ```
    #[derive(Clone)]
    #[must_use = "a latch does nothing until you call `count_down` or `wait`"]
    pub struct Latch of crate::primitives::Latch;
    gets {
        fn count() -> u32;
    }
    waits {
        fn set_up() -> Result<bool, Error>;
        fn count_down() -> Result<(), Error>;
        fn count_down_as(step: impl AsRef<[u8]>) -> Result<(), Error>;
        fn wait() -> Result<(), Error>;
        fn remaining() -> Result<u32, Error>;
    }
}

options!(Latch: common, wait_limit);

blocking! {
    /// A reusable barrier. The blocking version of [`fencelock::sync::Barrier`](crate::sync::Barrier).
    ///
    /// # Examples
    ///
    /// ```
    /// let locks = fencelock::blocking::connect("memory:")?;
    /// let step = locks.barrier("step", 2);
    /// let other = step.clone();
    /// let other = std::thread::spawn(move || other.wait());
    /// let one = step.wait()?;
    /// let other = other.join().expect("it does not panic")?;
    /// assert!(one.is_leader() != other.is_leader());
    /// # Ok::<(), fencelock::Error>(())
    /// ```
    #[derive(Clone)]
    #[must_use = "a barrier does nothing until you call `wait`"]
    pub struct Barrier of crate::primitives::Barrier;
    gets {
        fn parties() -> u32;
    }
    waits {
        fn wait() -> Result<BarrierWaitResult, Error>;
    }
}

options!(Barrier: common, wait_limit);
