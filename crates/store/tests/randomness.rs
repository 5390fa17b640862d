//! Tests that tokens are unique within a thread, across threads and across a fork.
//!
//! Calling `fork` is the only use of `unsafe` in this crate's tests.

use std::collections::HashSet;

use fencelock_store::{core::Token, rt};

#[test]
fn tokens_are_unique_across_threads() {
    let threads: Vec<_> = (0..8)
        .map(|_| std::thread::spawn(|| (0..2_000).map(|_| rt::fresh_token()).collect::<Vec<_>>()))
        .collect();
    let mut seen = HashSet::new();
    for thread in threads {
        for token in thread.join().expect("the thread does not panic") {
            assert!(seen.insert(token), "a token was generated twice");
        }
    }
}

#[test]
fn every_bit_of_a_token_is_random() {
    let (mut ones, mut zeros) = ([0u8; Token::BYTES], [0xffu8; Token::BYTES]);
    for _ in 0..200 {
        let token = rt::fresh_token();
        for (index, byte) in token.as_bytes().iter().enumerate() {
            ones[index] |= byte;
            zeros[index] &= byte;
        }
    }
    assert_eq!((ones, zeros), ([0xff; Token::BYTES], [0; Token::BYTES]));
}

#[test]
#[cfg(unix)] // Windows has no `fork`.
fn forked_child_generates_different_tokens() {
    use std::io::{Read as _, Write as _};

    let (mut reader, mut writer) = std::io::pipe().expect("a pipe");
    // If tokens came from a generator in memory, both processes would now have a copy of it.
    let before = rt::fresh_token();
    // SAFETY: the child generates one token, writes it and exits without unwinding. It takes no
    // lock that another thread of the parent may hold.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "fork failed");
    if child == 0 {
        let token = rt::fresh_token();
        let written = writer.write_all(token.as_bytes()).is_ok();
        // SAFETY: `_exit` ends the child without running the parent's exit handlers.
        unsafe { libc::_exit(i32::from(!written)) };
    }
    let ours = rt::fresh_token();
    drop(writer);
    let mut theirs = Vec::new();
    reader.read_to_end(&mut theirs).expect("the pipe is readable");
    let mut status = 0;
    // SAFETY: `child` is the process forked above, and `status` is a valid pointer.
    let waited = unsafe { libc::waitpid(child, &raw mut status, 0) };
    assert_eq!((waited, status), (child, 0), "the child failed");
    let theirs = Token::from_bytes(theirs.try_into().expect("the child wrote one token"));
    assert!(theirs != ours && theirs != before);
}
