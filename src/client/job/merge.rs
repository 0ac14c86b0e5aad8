//! Combines the options of two sources.

/// Options that a later source can change.
pub(crate) trait Merge {
    /// A value that `later` sets replaces this one's. Lists are appended.
    fn merge(&mut self, later: Self);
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
/// not named is an error of the compiler.
macro_rules! merge_fields {
    ($type:ty: $($field:ident)* $(; $whole:ident)?) => {
        impl $crate::client::job::Merge for $type {
            fn merge(&mut self, later: Self) {
                let Self { $($field,)* $($whole)? } = later;
                $($crate::client::job::Merge::merge(&mut self.$field, $field);)*
                $(if !$whole.is_empty() {
                    self.$whole = $whole;
                })?
            }
        }
    };
}
pub(crate) use merge_fields;
