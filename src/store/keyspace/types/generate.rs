//! Generates `Value`, the conversions to and from it, and the macros that dispatch on it, from the list of value types.

/// The type that a variant of `Value` holds.
macro_rules! stored {
    ($type:ty) => { $type };
    ($type:ty, $wrapper:ident) => { slotwise_foundation::structures::unaligned::$wrapper<$type> };
}

/// See the module documentation. The first token is a `$`, which the generated macros need for their own parameters.
macro_rules! value_types {
    ($d:tt $($variant:ident($($path:ident)::+) $(in $wrapper:ident)?,)+) => {
        /// A value of a type other than string. Strings are stored in the entry itself.
        pub enum Value {$(
            #[doc = concat!("A `", stringify!($($path)::+), "`.")]
            $variant(generate::stored!($($path)::+ $(, $wrapper)?)),
        )+}

        $(impl $crate::keyspace::Downcast for $($path)::+ {
            #[inline]
            fn of(value: &Value) -> Option<&Self> {
                match value {
                    Value::$variant(inner) => Some(inner),
                    _ => None,
                }
            }

            #[inline]
            fn of_mut(value: &mut Value) -> Option<&mut Self> {
                match value {
                    Value::$variant(inner) => Some(inner),
                    _ => None,
                }
            }

            fn into_value(self) -> Value {
                Value::$variant(self.into())
            }
        })+

        /// Evaluates `body` with `T` as the type of a value and `it` as a reference that coerces to it.
        macro_rules! with_type {
            ($d value:expr, $d T:ident, $d it:ident => $d body:expr) => {
                match $d value {$(
                    $crate::keyspace::Value::$variant($d it) => {
                        type $d T = $($path)::+;
                        $d body
                    }
                )+}
            };
        }

        /// Runs `body` with `T` as each value type in turn.
        macro_rules! for_each_type {
            ($d T:ident => $d body:expr) => {$({
                type $d T = $($path)::+;
                $d body
            })+};
        }

        pub(crate) use {for_each_type, with_type};
    };
}

pub(super) use {stored, value_types};
