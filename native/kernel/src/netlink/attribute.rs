//! Writes and reads netlink attributes. An attribute is a 4-byte header (length and type, here
//! called `kind`), followed by the payload and padding to 4 bytes.
//!
//! **Source:** `include/uapi/linux/netlink.h` (`struct nlattr`)

use super::NetlinkError;

const HEADER: usize = 4;
const NESTED: u16 = 0x8000;
const KIND_MASK: u16 = 0x3fff;

/// Rounds a length up to a multiple of 4 bytes, like `NLMSG_ALIGN`.
#[must_use]
pub const fn align_to_four_bytes(length: usize) -> usize {
    length.div_ceil(4) * 4
}

/// A builder for a list of attributes. Numbers are in host byte order unless the method ends in
/// `_be`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttributeListBuilder {
    bytes: Vec<u8>,
    is_oversized: bool,
}

impl AttributeListBuilder {
    /// Creates an empty attribute list.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the encoded length of the attributes so far, in bytes and including padding.
    #[must_use]
    pub fn length(&self) -> usize {
        self.bytes.len()
    }

    /// Adds an attribute with these bytes as payload.
    pub fn put(&mut self, kind: u16, payload: &[u8]) -> &mut Self {
        let start = self.open(kind);
        self.bytes.extend_from_slice(payload);
        self.close(start);
        self
    }

    /// Adds an attribute with a one-byte payload.
    pub fn put_u8(&mut self, kind: u16, value: u8) -> &mut Self {
        self.put(kind, &[value])
    }

    /// Adds a 16-bit number in host order.
    pub fn put_u16(&mut self, kind: u16, value: u16) -> &mut Self {
        self.put(kind, &value.to_ne_bytes())
    }

    /// Adds a 16-bit number in network order.
    pub fn put_u16_be(&mut self, kind: u16, value: u16) -> &mut Self {
        self.put(kind, &value.to_be_bytes())
    }

    /// Adds a 32-bit number in host order.
    pub fn put_u32(&mut self, kind: u16, value: u32) -> &mut Self {
        self.put(kind, &value.to_ne_bytes())
    }

    /// Adds a 32-bit number in network order.
    pub fn put_u32_be(&mut self, kind: u16, value: u32) -> &mut Self {
        self.put(kind, &value.to_be_bytes())
    }

    /// Adds a 64-bit number in network order.
    pub fn put_u64_be(&mut self, kind: u16, value: u64) -> &mut Self {
        self.put(kind, &value.to_be_bytes())
    }

    /// Adds text with the terminating zero the kernel expects.
    pub fn put_text(&mut self, kind: u16, text: &str) -> &mut Self {
        let start = self.open(kind);
        self.bytes.extend_from_slice(text.as_bytes());
        self.bytes.push(0);
        self.close(start);
        self
    }

    /// Adds a nested attribute, whose content `fill` writes.
    pub fn nest(&mut self, kind: u16, fill: impl FnOnce(&mut Self)) -> &mut Self {
        let start = self.open(kind | NESTED);
        fill(self);
        self.close(start);
        self
    }

    /// Appends all attributes of another list.
    pub fn append(&mut self, other: &Self) {
        self.bytes.extend_from_slice(&other.bytes);
        self.is_oversized |= other.is_oversized;
    }

    /// Returns the encoded attributes.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Malformed`] if an attribute exceeds the 65,535 bytes of its length
    /// field.
    pub fn into_bytes(self) -> Result<Vec<u8>, NetlinkError> {
        if self.is_oversized {
            return Err(NetlinkError::Malformed {
                what: "attribute: longer than 65535 bytes",
            });
        }
        Ok(self.bytes)
    }

    fn open(&mut self, kind: u16) -> usize {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0, 0]);
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        start
    }

    fn close(&mut self, start: usize) {
        match u16::try_from(self.bytes.len() - start) {
            Ok(length) => {
                if let Some(field) = self.bytes.get_mut(start..start + 2) {
                    field.copy_from_slice(&length.to_ne_bytes());
                }
            }
            Err(_) => self.is_oversized = true,
        }
        self.bytes.resize(align_to_four_bytes(self.bytes.len()), 0);
    }
}

/// A received attribute, borrowed from its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attribute<'a> {
    /// The attribute type, without the nested and byte-order flags.
    pub kind: u16,
    /// The payload, without padding.
    pub payload: &'a [u8],
}

impl<'a> Attribute<'a> {
    /// The payload as a byte.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Malformed`] if the payload is too short.
    pub fn u8(&self) -> Result<u8, NetlinkError> {
        self.fixed().map(u8::from_ne_bytes)
    }

    /// The payload as a 16-bit number in host order.
    ///
    /// # Errors
    /// Returns the same errors as [`Attribute::u8`].
    pub fn u16(&self) -> Result<u16, NetlinkError> {
        self.fixed().map(u16::from_ne_bytes)
    }

    /// The payload as a 16-bit number in network order.
    ///
    /// # Errors
    /// Returns the same errors as [`Attribute::u8`].
    pub fn u16_be(&self) -> Result<u16, NetlinkError> {
        self.fixed().map(u16::from_be_bytes)
    }

    /// The payload as a 32-bit number in host order.
    ///
    /// # Errors
    /// Returns the same errors as [`Attribute::u8`].
    pub fn u32(&self) -> Result<u32, NetlinkError> {
        self.fixed().map(u32::from_ne_bytes)
    }

    /// The payload as a 32-bit number in network order.
    ///
    /// # Errors
    /// Returns the same errors as [`Attribute::u8`].
    pub fn u32_be(&self) -> Result<u32, NetlinkError> {
        self.fixed().map(u32::from_be_bytes)
    }

    /// The payload as a 64-bit number in host order.
    ///
    /// # Errors
    /// Returns the same errors as [`Attribute::u8`].
    pub fn u64(&self) -> Result<u64, NetlinkError> {
        self.fixed().map(u64::from_ne_bytes)
    }

    /// The payload as a 64-bit number in network order.
    ///
    /// # Errors
    /// Returns the same errors as [`Attribute::u8`].
    pub fn u64_be(&self) -> Result<u64, NetlinkError> {
        self.fixed().map(u64::from_be_bytes)
    }

    /// The payload as text, up to the first zero byte.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Malformed`] when it is not UTF-8.
    pub fn text(&self) -> Result<&'a str, NetlinkError> {
        let end = self
            .payload
            .iter()
            .position(|&byte| byte == 0)
            .unwrap_or(self.payload.len());
        let bytes = self.payload.get(..end).unwrap_or_default();
        std::str::from_utf8(bytes).map_err(|_| NetlinkError::Malformed {
            what: "attribute text",
        })
    }

    /// Iterates over the attributes that are nested in this attribute.
    #[must_use]
    pub fn nested(&self) -> AttributeReader<'a> {
        parse_attributes(self.payload)
    }

    fn fixed<const LENGTH: usize>(&self) -> Result<[u8; LENGTH], NetlinkError> {
        self.payload
            .first_chunk()
            .copied()
            .ok_or(NetlinkError::Malformed {
                what: "attribute: too short",
            })
    }
}

/// Iterates over the attributes in `bytes`. An invalid length yields one error and ends the
/// iteration.
#[must_use]
pub fn parse_attributes(bytes: &[u8]) -> AttributeReader<'_> {
    AttributeReader { rest: bytes }
}

/// An iterator over the netlink attributes in a byte buffer.
#[derive(Debug, Clone)]
pub struct AttributeReader<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for AttributeReader<'a> {
    type Item = Result<Attribute<'a>, NetlinkError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.len() < HEADER {
            return None;
        }
        let Some((attribute, rest)) = split_first(self.rest) else {
            self.rest = &[];
            return Some(Err(NetlinkError::Malformed {
                what: "attribute length",
            }));
        };
        self.rest = rest;
        Some(Ok(attribute))
    }
}

fn split_first(bytes: &[u8]) -> Option<(Attribute<'_>, &[u8])> {
    let (&[l0, l1, k0, k1], _) = bytes.split_first_chunk::<HEADER>()?;
    let length = usize::from(u16::from_ne_bytes([l0, l1]));
    let kind = u16::from_ne_bytes([k0, k1]) & KIND_MASK;
    let payload = bytes.get(HEADER..length)?;
    Some((
        Attribute { kind, payload },
        bytes.get(align_to_four_bytes(length)..).unwrap_or_default(),
    ))
}

#[cfg(test)]
mod tests;
