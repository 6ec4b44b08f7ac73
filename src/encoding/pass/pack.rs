//! Writes the most frequent forms of `MessagePack`. Each function returns whether it has written the value, and leaves the others to
//! `rmp`. That crate takes three times the instructions for a short string, which would lengthen the pause for a state by a third.

#[inline]
pub(super) fn marker(to: &mut Vec<u8>, marker: u8) -> bool {
    to.push(marker);
    true
}

#[inline]
pub(super) fn integer(to: &mut Vec<u8>, number: impl TryInto<u64>) -> bool {
    let Ok(number) = number.try_into() else {
        return false;
    };
    let [a, b, c, d, e, f, g, h] = number.to_be_bytes();
    match number {
        0..0x80 => to.push(h),
        0x80..0x100 => to.extend_from_slice(&[0xcc, h]),
        0x100..0x1_0000 => to.extend_from_slice(&[0xcd, g, h]),
        0x1_0000..0x1_0000_0000 => to.extend_from_slice(&[0xce, e, f, g, h]),
        _ => to.extend_from_slice(&[0xcf, a, b, c, d, e, f, g, h]),
    }
    true
}

#[inline]
pub(in crate::encoding) fn text(to: &mut Vec<u8>, text: &str) -> bool {
    match u8::try_from(text.len()) {
        Ok(len @ ..32) => to.push(0xa0 | len),
        Ok(len) => to.extend_from_slice(&[0xd9, len]),
        Err(_) => return false,
    }
    to.extend_from_slice(text.as_bytes());
    true
}
