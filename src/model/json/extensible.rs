//! Declares a released JSON body together with a second type, to which later releases can add fields.
//!
//! A wrapper with `#[serde(flatten)]` would be shorter. But serde then buffers every key and value before it
//! decodes them, and cannot say where in a request an error is.

/// Declares two structs. The first is a released `Form`, which must not change. The second is its `Body`,
/// which has all fields of the form and then its own. Nodes and the client library exchange bodies.
///
/// Released nodes refuse unknown fields, and omit them in replies. So each field of a body needs
/// `#[serde(default, skip_serializing_if = ..)]`.
macro_rules! extensible {
    (
        $(#[$form_attribute:meta])*
        pub struct $form:ident { $($(#[$attribute:meta])* pub $field:ident: $type:ty,)* }
        $(#[$body_attribute:meta])*
        pub struct $body:ident { $($further:tt)* }
    ) => {
        $(#[$form_attribute])*
        pub struct $form { $($(#[$attribute])* pub $field: $type,)* }

        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        $(#[$body_attribute])*
        #[non_exhaustive]
        pub struct $body { $($(#[$attribute])* pub $field: $type,)* $($further)* }

        impl From<$form> for $body {
            fn from(form: $form) -> Self {
                Self { $($field: form.$field,)* ..Self::default() }
            }
        }

        impl $body {
            /// Drops the fields that the released form lacks.
            fn into_form(self) -> $form {
                $form { $($field: self.$field,)* }
            }
        }
    };
}
pub(super) use extensible;
