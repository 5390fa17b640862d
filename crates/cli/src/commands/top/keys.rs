//! Decodes the keys that `top` uses. Termion's own parser panics on a truncated escape sequence.

pub(super) use ratatui::termion::event::Key;

const ESC: u8 = 0x1b;

/// Removes the complete keys from `input`. If `is_idle`, it stops waiting for the rest of one.
pub(super) fn decode(input: &mut Vec<u8>, is_idle: bool) -> Vec<Key> {
    let mut keys = Vec::new();
    while !input.is_empty() {
        let length = match first_length(input) {
            Some(length) => length,
            None if is_idle => input.len(),
            None => break,
        };

        if let Some(key) = key(&input[..length]) {
            keys.push(key);
        }
        input.drain(..length);
    }
    keys
}

fn first_length(input: &[u8]) -> Option<usize> {
    let length = match input {
        [] | [ESC] => return None,
        [ESC, b'[' | b'O', rest @ ..] => {
            // An escape sequence has an introducer, parameters and one final byte.
            let introducer = 2;
            let is_final = |byte: &u8| *byte >= b'@';
            let parameters = rest.iter().position(is_final)?;
            introducer + parameters + 1
        }
        // The leading ones of a UTF-8 sequence give its length.
        [first, ..] => first.leading_ones().clamp(1, 4) as usize,
    };
    if length <= input.len() { Some(length) } else { None }
}

fn key(bytes: &[u8]) -> Option<Key> {
    let key = match bytes {
        [ESC] => Key::Esc,
        [ESC, _, code @ ..] => match code {
            b"A" => Key::Up,
            b"B" => Key::Down,
            b"5~" => Key::PageUp,
            b"6~" => Key::PageDown,
            b"H" | b"1~" | b"7~" => Key::Home,
            b"F" | b"4~" | b"8~" => Key::End,
            _ => return None,
        },
        b"\r" | b"\n" => Key::Char('\n'),
        b"\x08" | b"\x7f" => Key::Backspace,
        _ => {
            let text = std::str::from_utf8(bytes).ok()?;
            let character = text.chars().find(|character| !character.is_control())?;
            Key::Char(character)
        }
    };
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_survive_any_split_and_unknown_sequences_are_skipped() {
        let bytes = "\x1b[6~é\x1b[1;999x\x1bOA\x1b".as_bytes();
        for split in 0..bytes.len() {
            let mut input = bytes[..split].to_vec();
            let mut keys = decode(&mut input, false);
            input.extend(&bytes[split..]);
            keys.extend(decode(&mut input, true));
            assert_eq!(keys, [Key::PageDown, Key::Char('é'), Key::Up, Key::Esc], "{split}");
        }
    }
}
