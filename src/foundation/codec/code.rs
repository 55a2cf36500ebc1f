//! The numbers of the format.

/// The AUX field in which Redis describes a running slot migration.
pub const AUX_SLOT_MIGRATION: &[u8] = b"cluster-asm-task";
/// The AUX field that names one key with a migration intent.
pub const AUX_MIGRATE_INTENT: &[u8] = b"slotwise-migrate-intent-1";

/// The version that is written unless the data need a newer one.
pub const VERSION: u16 = 10;
/// The version that hashes with expiring fields need: Redis 7.4.
pub const VERSION_TIMED: u16 = 12;
/// The version that streams with producers that may repeat themselves need: Redis 8.6.
pub const VERSION_PRODUCERS: u16 = 13;
/// The version that streams with entries given back to their groups need: Redis 8.8.
pub const VERSION_GIVEN_BACK: u16 = 14;
/// The version that arrays need: Redis 8.8.
pub const VERSION_ARRAYS: u16 = 14;
/// The newest version of Redis that can be read: that of 8.10.
pub const VERSION_MAX: u16 = 15;
/// The version of Valkey 9.0 and 9.1, which no longer uses Redis's numbers.
pub const VERSION_VALKEY: u16 = 80;
/// The newest version of Valkey that can be read: that of 9.2. It is never written, because it only adds what this server lacks.
pub const VERSION_VALKEY_MAX: u16 = 81;
/// The latest expiry of a hash field that Redis accepts in a command, in Unix milliseconds. Files may hold later ones.
pub const FIELD_TIME_MAX: i64 = (1 << 46) - 1;
/// What a file begins with, before the four digits of its version.
pub const MAGIC: &[u8; 5] = b"REDIS";
/// The same of Valkey since 9.0, before three digits.
pub const MAGIC_VALKEY: &[u8; 6] = b"VALKEY";

/// What errors call the type that Valkey 9.2 adds.
pub const PATH_HASH_NAME: &str = "Path Hash";

/// Whether files and payloads of this version can be read.
pub fn is_read(version: u16) -> bool {
    (1..=VERSION_MAX).contains(&version) || (VERSION_VALKEY..=VERSION_VALKEY_MAX).contains(&version)
}

/// The value type that a byte means in this version: Redis and Valkey use the numbers from 22 on for different types. Valkey's
/// types have the highest bit set here.
pub fn type_of(byte: u8, version: u16) -> u8 {
    match byte {
        0..=21 => byte,
        22..0x80 if version >= VERSION_VALKEY => byte | 0x80,
        22..0x80 => byte,
        0x80.. => value_type::UNKNOWN,
    }
}

/// The byte that stands for a value type.
pub fn byte_of(kind: u8) -> u8 {
    kind & 0x7f
}

/// The name of a type that other servers have and this one does not.
pub fn foreign_name(kind: u8) -> Option<&'static str> {
    match kind {
        value_type::MODULE => Some("pre-release module"),
        value_type::PATH_HASH => Some(PATH_HASH_NAME),
        _ => None,
    }
}
/// Since this version a file ends in a checksum.
pub const CHECKSUM_SINCE: u16 = 5;

/// Value types; the names are those of the structures, the numbers those of the files.
pub mod value_type {
    /// A string.
    pub const STRING: u8 = 0;
    /// A list, element by element.
    pub const LIST: u8 = 1;
    /// A set, member by member.
    pub const SET: u8 = 2;
    /// A sorted set with scores as text.
    pub const ZSET: u8 = 3;
    /// A hash, field by field.
    pub const HASH: u8 = 4;
    /// A sorted set with binary scores.
    pub const ZSET_2: u8 = 5;
    /// A module's value before modules were released.
    pub const MODULE: u8 = 6;
    /// A module's value.
    pub const MODULE_2: u8 = 7;
    /// A hash as a zipmap.
    pub const HASH_ZIPMAP: u8 = 9;
    /// A list as a ziplist.
    pub const LIST_ZIPLIST: u8 = 10;
    /// A set as an intset.
    pub const SET_INTSET: u8 = 11;
    /// A sorted set as a ziplist.
    pub const ZSET_ZIPLIST: u8 = 12;
    /// A hash as a ziplist.
    pub const HASH_ZIPLIST: u8 = 13;
    /// A list as ziplists.
    pub const LIST_QUICKLIST: u8 = 14;
    /// A stream, Redis 5.0.
    pub const STREAM: u8 = 15;
    /// A hash as a listpack.
    pub const HASH_LISTPACK: u8 = 16;
    /// A sorted set as a listpack.
    pub const ZSET_LISTPACK: u8 = 17;
    /// A list as listpacks and big elements.
    pub const LIST_QUICKLIST_2: u8 = 18;
    /// A stream, Redis 7.0.
    pub const STREAM_2: u8 = 19;
    /// A set as a listpack, Redis 7.2.
    pub const SET_LISTPACK: u8 = 20;
    /// A stream, Redis 7.2.
    pub const STREAM_3: u8 = 21;
    /// A hash with expiring fields, field by field, as release candidates of Redis 7.4 wrote it.
    pub const HASH_TIMED_OLD: u8 = 22;
    /// The same as a listpack.
    pub const HASH_LISTPACK_TIMED_OLD: u8 = 23;
    /// A hash with fields that expire, field by field, Redis 7.4.
    pub const HASH_TIMED: u8 = 24;
    /// The same as a listpack.
    pub const HASH_LISTPACK_TIMED: u8 = 25;
    /// A stream, Redis 8.6, with its producers and what they have added.
    pub const STREAM_4: u8 = 26;
    /// A stream, Redis 8.8, whose groups contain entries that were given back.
    pub const STREAM_5: u8 = 27;
    /// An array, Redis 8.8.
    pub const ARRAY: u8 = 28;
    /// A hash with its own template and a listpack of values, Redis 8.10.
    pub const TEMPLATE_LISTPACK: u8 = 29;
    /// The same with a template that the file has defined before.
    pub const TEMPLATE_LISTPACK_REF: u8 = 30;
    /// A hash with its own template, value by value, Redis 8.10.
    pub const TEMPLATE_ARRAY: u8 = 31;
    /// The same with a template that the file has defined before.
    pub const TEMPLATE_ARRAY_REF: u8 = 32;
    /// No type.
    pub const UNKNOWN: u8 = 127;
    /// A hash with fields that expire, Valkey 9.0 (22 there).
    pub const HASH_VALKEY: u8 = 0x80 | 22;
    /// A Path Hash, Valkey 9.2 (23 there).
    pub const PATH_HASH: u8 = 0x80 | 23;
}

/// Opcodes, which can appear in the place of a value type.
pub mod opcode {
    /// Redis 8.10: the fields of a hash template.
    pub const TEMPLATE: u8 = 242;
    /// Valkey 9.2 uses that number for a command that ran during a forkless full sync.
    pub const INLINE_UPDATE: u8 = 242;
    /// What modules have noted about the next key, Redis 8.6; in Valkey 9 an unfinished import of slots.
    pub const KEY_META: u8 = 243;
    /// Valkey 9.0 uses that number for a running slot import: its name, and pairs of first and last slot.
    pub const SLOT_IMPORT: u8 = 243;
    /// Keys, and keys with an expiry, in a slot: three lengths, the first being the slot.
    pub const SLOT: u8 = 244;
    /// A function library: a string, its source.
    pub const FUNCTION: u8 = 245;
    /// The same in a form that no release has written.
    pub const FUNCTION_PRE_RELEASE: u8 = 246;
    /// A module's data beside the keys.
    pub const MODULE_AUX: u8 = 247;
    /// Seconds without access of the next key: a length.
    pub const IDLE: u8 = 248;
    /// Access counter of the next key: a byte.
    pub const FREQ: u8 = 249;
    /// A fact about the file: two strings.
    pub const AUX: u8 = 250;
    /// Keys, and keys with an expiry, in this database: two lengths.
    pub const RESIZE: u8 = 251;
    /// Expiry of the next key in Unix milliseconds: an i64.
    pub const EXPIRE_MS: u8 = 252;
    /// Expiry of the next key in Unix seconds: an i32.
    pub const EXPIRE_SECONDS: u8 = 253;
    /// The database of the following keys: a length.
    pub const SELECT: u8 = 254;
    /// The end; the checksum follows.
    pub const EOF: u8 = 255;
}

/// The tags before the fields of a module's data.
pub mod module_tag {
    /// The end of the data.
    pub const END: u64 = 0;
    /// A signed integer, as a length. Redis writes these as `UNSIGNED`.
    pub const SIGNED: u64 = 1;
    /// An unsigned integer, as a length.
    pub const UNSIGNED: u64 = 2;
    /// An f32.
    pub const FLOAT: u64 = 3;
    /// An f64.
    pub const DOUBLE: u64 = 4;
    /// A string.
    pub const STRING: u64 = 5;
}

/// A node of a quicklist that is one element.
pub const NODE_PLAIN: u64 = 1;
/// A node of a quicklist that is a listpack.
pub const NODE_PACKED: u64 = 2;

/// First bytes of lengths and encoded strings.
pub mod lead {
    /// 00xxxxxx: a length of six bits.
    pub const SIX_BITS_MAX: u64 = 0x3f;
    /// 01xxxxxx: a length of fourteen bits, big endian.
    pub const FOURTEEN_BITS: u8 = 0x40;
    /// The greatest such length.
    pub const FOURTEEN_BITS_MAX: u64 = 0x3fff;
    /// Four bytes follow, big endian.
    pub const FOUR_BYTES: u8 = 0x80;
    /// Eight bytes follow, big endian.
    pub const EIGHT_BYTES: u8 = 0x81;
    /// A string that is an integer of one byte.
    pub const INT_8: u8 = 0xc0;
    /// A string that is an integer of two bytes.
    pub const INT_16: u8 = 0xc1;
    /// A string that is an integer of four bytes.
    pub const INT_32: u8 = 0xc2;
    /// A compressed string.
    pub const LZF: u8 = 0xc3;
}
