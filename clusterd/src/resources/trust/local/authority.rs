//! Lets gRPC's C core (Python, C++, Ruby) use the Unix socket without options.
//!
//! That library sends the percent-encoded socket path as `:authority`, which the HTTP/2 server rejects as an invalid
//! host. This filter replaces each `%` in that header. The length stays the same, so framing and the HPACK table stay
//! valid. The library sends the header as a plain literal; any other encoding passes unchanged.

/// The client's connection preface (RFC 9113, section 3.4).
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS_FRAME: u8 = 1;
/// The header's name as an HPACK string, with its length.
const NAME: &[u8] = b"\x0a:authority";

/// The position within a client's bytes.
#[derive(Debug)]
pub(super) struct AuthorityFilter {
    frame_header: Vec<u8>,
    /// The rest of the preface or of a frame's payload.
    payload_left: usize,
    field: Field,
}

/// The position within a frame's payload.
#[derive(Clone, Copy, Debug)]
enum Field {
    Ignored,
    /// This many bytes of [`NAME`] have matched.
    Name(usize),
    Length,
    /// The second byte of a length of 127 or more (RFC 7541, section 5.1).
    LongLength,
    /// This many bytes of the value remain.
    Value(usize),
}

impl Default for AuthorityFilter {
    fn default() -> AuthorityFilter {
        AuthorityFilter {
            frame_header: Vec::new(),
            payload_left: PREFACE_BYTES,
            field: Field::Ignored,
        }
    }
}

impl AuthorityFilter {
    /// Edits the next bytes from the client.
    pub(super) fn apply(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let wanted = match self.payload_left {
                0 => FRAME_HEADER_BYTES - self.frame_header.len(),
                left => left,
            };
            let part;
            (part, bytes) = bytes.split_at_mut(wanted.min(bytes.len()));
            if self.payload_left > 0 {
                self.payload_left -= part.len();
                self.edit(part);
                continue;
            }
            self.frame_header.extend_from_slice(part);
            if let [high, middle, low, kind, _, _, _, _, _] = self.frame_header[..] {
                self.payload_left = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.field = if kind == HEADERS_FRAME {
                    Field::Name(0)
                } else {
                    Field::Ignored
                };
                self.frame_header.clear();
            }
        }
    }

    fn edit(&mut self, payload: &mut [u8]) {
        for byte in payload {
            self.field = match (self.field, *byte) {
                (Field::Ignored | Field::Value(0), _) => return,
                (Field::Name(at), byte) if byte != NAME[at] => {
                    Field::Name(usize::from(byte == NAME[0]))
                }
                (Field::Name(at), _) if at + 1 < NAME.len() => Field::Name(at + 1),
                (Field::Name(_), _) => Field::Length,
                (Field::Length, 127) => Field::LongLength,
                (Field::Length, length @ ..127) => Field::Value(length.into()),
                (Field::LongLength, more @ ..128) => Field::Value(127 + usize::from(more)),
                (Field::Length | Field::LongLength, _) => Field::Ignored,
                (Field::Value(left), _) => {
                    if *byte == b'%' {
                        *byte = b'-';
                    }
                    Field::Value(left - 1)
                }
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(authority: &str) -> Vec<u8> {
        let frame = |kind: u8, payload: &[u8]| {
            [&[0, 0, payload.len() as u8, kind, 0, 0, 0, 0, 1], payload].concat()
        };
        let block = |authority: &str| {
            [b"@\x0a:authority\x07", authority.as_bytes(), b"@\x01x\x01%"].concat()
        };
        let (settings, data) = (frame(4, &[]), frame(0, &block("a%2Fb.s")));
        [
            vec![b'%'; PREFACE_BYTES],
            settings,
            data,
            frame(HEADERS_FRAME, &block(authority)),
        ]
        .concat()
    }

    #[test]
    fn only_the_authority_changes_however_the_bytes_arrive() {
        for size in 1..100 {
            let (mut filter, mut bytes) = (AuthorityFilter::default(), connection("a%2Fb.s"));
            bytes.chunks_mut(size).for_each(|chunk| filter.apply(chunk));
            assert_eq!(bytes, connection("a-2Fb.s"), "reads of {size} bytes");
        }
    }
}
