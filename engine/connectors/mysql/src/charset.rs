//! Decodes text as the server would convert it. `encoding_rs` has the web's tables, from which the server's differ in places.
//!
//! A code that the server has no character for keeps that of the web, as the server's `?` would lose it.

use std::borrow::Cow;

use encoding_rs::{Encoding, SHIFT_JIS};

/// The first and the last of some two-byte codes, and the character of the first. Those of the others follow it.
type Run = (u16, u16, u16);

#[rustfmt::skip]
const BIG5: &[Run] = &[
    (0xA145, 0xA145, 0x2022), (0xA14E, 0xA14E, 0xFF64), (0xA1C2, 0xA1C2, 0x203E), (0xA1E3, 0xA1E3, 0x223C),
    (0xA1F2, 0xA1F2, 0x2641), (0xA1F3, 0xA1F3, 0x2609), (0xA241, 0xA241, 0xFF0F), (0xA242, 0xA242, 0xFF3C),
    (0xA244, 0xA244, 0x00A5), (0xA246, 0xA247, 0x00A2), (0xC6A1, 0xC6A1, 0x30FE), (0xC6A2, 0xC6A3, 0x309D),
    (0xC6A4, 0xC6A4, 0x3005), (0xC6A5, 0xC6F7, 0x3041), (0xC6F8, 0xC6FE, 0x30A1), (0xC740, 0xC77E, 0x30A8),
    (0xC7A1, 0xC7B0, 0x30E7), (0xC7B1, 0xC7B2, 0x0414), (0xC7B3, 0xC7B3, 0x0401), (0xC7B4, 0xC7BA, 0x0416),
    (0xC7BB, 0xC7CD, 0x0423), (0xC7CE, 0xC7CE, 0x0451), (0xC7CF, 0xC7E8, 0x0436), (0xC7E9, 0xC7F2, 0x2460),
    (0xC7F3, 0xC7FC, 0x2474),
];
#[rustfmt::skip]
const GB18030: &[Run] = &[
    (0xA3A0, 0xA3A0, 0xE5E5), (0xA6D9, 0xA6DF, 0xE78D), (0xA6EC, 0xA6ED, 0xE794), (0xA6F3, 0xA6F3, 0xE796),
    (0xFE59, 0xFE59, 0xE81E), (0xFE61, 0xFE61, 0xE826), (0xFE66, 0xFE67, 0xE82B), (0xFE6D, 0xFE6D, 0xE832),
    (0xFE7E, 0xFE7E, 0xE843), (0xFE90, 0xFE90, 0xE854), (0xFEA0, 0xFEA0, 0xE864),
];
#[rustfmt::skip]
const SJIS: &[Run] = &[
    (0x815F, 0x815F, 0x005C), (0x8160, 0x8160, 0x301C), (0x8161, 0x8161, 0x2016), (0x817C, 0x817C, 0x2212),
    (0x8191, 0x8192, 0x00A2), (0x81CA, 0x81CA, 0x00AC),
];
const GB2312: &[Run] = &[(0xA1A4, 0xA1A4, 0x30FB), (0xA1AA, 0xA1AA, 0x2015)];

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Charset {
    encoding: &'static Encoding,
    /// Where the server differs, in ascending order.
    exceptions: &'static [Run],
}

impl Charset {
    pub const UTF8: Self = Self { encoding: &encoding_rs::UTF_8_INIT, exceptions: &[] };

    /// `None` if it is not supported.
    pub fn named(name: &str) -> Option<Self> {
        let (label, exceptions): (_, &[Run]) = match name {
            "utf8mb4" | "utf8mb3" | "utf8" | "ascii" => return Some(Self::UTF8),
            "latin1" | "latin2" | "cp1250" | "cp1251" | "cp1256" | "cp1257" | "gbk" => (name, &[]),
            "big5" => (name, BIG5),
            "gb18030" => (name, GB18030),
            "gb2312" => (name, GB2312),
            "sjis" => ("shift_jis", SJIS),
            "cp932" => ("shift_jis", &[]),
            "euckr" => ("euc-kr", &[]),
            "koi8r" => ("koi8-r", &[]),
            _ => return None,
        };
        Some(Self { encoding: Encoding::for_label(label.as_bytes())?, exceptions })
    }

    /// As releases up to 0.3 have read it.
    pub fn as_on_the_web(self) -> Self {
        Self { exceptions: &[], ..self }
    }

    /// `None` if the bytes are invalid.
    pub fn decode(self, bytes: &[u8]) -> Option<Cow<'_, str>> {
        let plain = |bytes| self.encoding.decode_without_bom_handling_and_without_replacement(bytes);
        let mut text = String::new();
        let mut decoded = 0;
        let mut at = if self.exceptions.is_empty() { bytes.len() } else { 0 };
        while let Some(&[first, second]) = bytes.get(at..at + 2) {
            if !self.is_lead(first) {
                at += 1;
                continue;
            }
            if let Some(character) = self.exception(u16::from_be_bytes([first, second])) {
                text.push_str(&plain(&bytes[decoded..at])?);
                text.push(character);
                decoded = at + 2;
            }
            at += 2;
        }

        let rest = plain(&bytes[decoded..])?;
        Some(if decoded == 0 { rest } else { Cow::Owned(text + rest.as_ref()) })
    }

    /// Whether a second byte follows. A four-byte code of GB 18030 passes for two such pairs.
    fn is_lead(self, byte: u8) -> bool {
        let is_katakana = self.encoding == SHIFT_JIS && (0xA1..=0xDF).contains(&byte);
        byte > 0x80 && !is_katakana
    }

    fn exception(self, code: u16) -> Option<char> {
        let (first, _, character) = self.exceptions.get(self.exceptions.partition_point(|(_, last, _)| *last < code))?;
        char::from_u32(u32::from(character + code.checked_sub(*first)?))
    }
}
