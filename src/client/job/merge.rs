//! Combines the options of two sources.

/// Options that a later source can change.
pub(crate) trait Merge {
    /// A value that `later` sets replaces this one's. Lists are appended.
    fn merge(&mut self, later: Self);

    /// Unsets the option whose field has this name. A single value has no fields.
    fn clear(&mut self, _field: &str) {}
}

impl<T> Merge for Option<T> {
    fn merge(&mut self, later: Self) {
        *self = later.or_else(|| self.take());
    }
}

impl<T> Merge for Vec<T> {
    fn merge(&mut self, later: Self) {
        self.extend(later);
    }
}

impl Merge for bool {
    fn merge(&mut self, later: Self) {
        *self |= later;
    }
}

/// Implements [`Merge`] field by field. A list behind `;` is replaced as a whole. A field that is
/// not named is an error of the compiler. A list behind `!` names the fields that are unset.
macro_rules! merge_fields {
    ($type:ty: $($field:ident)* $(; $whole:ident)? $(! $dropped:ident)?) => {
        impl $crate::client::job::Merge for $type {
            fn merge(&mut self, later: Self) {
                let Self { $($field,)* $($whole,)? $($dropped)? } = later;
                $(for name in $dropped {
                    $crate::client::job::Merge::clear(self, &name);
                    self.$dropped.push(name);
                })?
                $($crate::client::job::Merge::merge(&mut self.$field, $field);)*
                $(if !$whole.is_empty() {
                    self.$whole = $whole;
                })?
            }

            fn clear(&mut self, name: &str) {
                $(if name == stringify!($field) {
                    self.$field = Default::default();
                } else {
                    $crate::client::job::Merge::clear(&mut self.$field, name);
                })*
            }
        }
    };
}
pub(crate) use merge_fields;
