//! Recognizes the header of the [PROXY protocol](https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt), which a proxy can put
//! before each connection. A mesh does not support it, and only explains the refusal.

use std::{error, fmt, io};

const VERSION_1: &[u8] = b"PROXY ";
const VERSION_2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// The command of version 2 for a forwarded connection. A proxy's own health checks use another one.
const FORWARDED: u8 = 0x21;

/// A longer header is not recognized, which limits what an unauthenticated client can make this node buffer.
const MAX_LEN: usize = 1024;

/// The first byte of a TLS handshake.
pub(super) const TLS_START: u8 = 0x16;

/// The first byte of a hello in plain text.
const HELLO_START: u8 = 0;

/// Whether a connection begins with a header, followed by what a node would send. `None`: more bytes are needed to tell.
///
/// A header alone does not count, because health checks can send one even if the connections of peers have none.
pub(super) fn precedes_node(start: &[u8]) -> Option<bool> {
    let begins = |signature: &[u8]| start.iter().zip(signature).all(|(a, b)| a == b);
    let header_len = if begins(VERSION_1) {
        let line_end = start.iter().position(|byte| *byte == b'\n');
        line_end.map(|index| index + 1)
    } else if begins(VERSION_2) {
        match *start.get(VERSION_2.len()..)? {
            [command, ..] if command != FORWARDED => return Some(false),
            [_command, _family, high, low, ..] => {
                Some(VERSION_2.len() + 4 + usize::from(u16::from_be_bytes([high, low])))
            }
            _ => None,
        }
    } else {
        return Some(false);
    };
    match header_len.and_then(|len| start.get(len)) {
        Some(next) => Some([TLS_START, HELLO_START].contains(next)),
        None => (start.len() > MAX_LEN).then_some(false),
    }
}

/// The error of a read from a connection for which [`precedes_node`] is true.
#[derive(Debug)]
pub(super) struct ProxyHeader;

impl ProxyHeader {
    pub(super) fn is_cause_of(error: &io::Error) -> bool {
        matches!(error.get_ref(), Some(inner) if inner.is::<Self>())
    }
}

impl fmt::Display for ProxyHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "its connection begins with a PROXY header: turn off the PROXY protocol in the proxy in front of this node, \
             such as `send-proxy` in HAProxy",
        )
    }
}

impl error::Error for ProxyHeader {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_counts_only_once_a_node_speaks_after_it() {
        let with_extension = [VERSION_2, &[FORWARDED, 0x11, 1, 2], &[0; 258]].concat();
        for header in [b"PROXY UNKNOWN\r\n", &with_extension[..]] {
            for len in 0..=header.len() {
                assert_eq!(precedes_node(&header[..len]), None, "{len}");
            }
            for (next, is_node) in [(TLS_START, true), (HELLO_START, true), (b'G', false)] {
                assert_eq!(precedes_node(&[next]), Some(false));
                assert_eq!(precedes_node(&[header, &[next]].concat()), Some(is_node));
            }
        }
    }

    #[test]
    fn an_endless_header_is_given_up() {
        for signature in [VERSION_1, VERSION_2] {
            let start = [signature, &[FORWARDED; MAX_LEN]].concat();
            assert_eq!(precedes_node(&start), Some(false));
        }
    }
}
