//! Declares the components that the node core assembles.

/// Defines a struct and its `new`, which takes the fields' components in order and returns an
/// `Arc`. The fields under `state` belong to the same struct, and start with their defaults.
macro_rules! component {
    (
        $(#[$doc:meta])*
        $visibility:vis struct $name:ident { $($dependency:ident: $shared:ty,)+ }
        $(state { $($(#[$field_doc:meta])* $field:ident: $type:ty,)+ })?
    ) => {
        $(#[$doc])*
        $visibility struct $name {
            $($dependency: $shared,)+
            $($($(#[$field_doc])* $field: $type,)+)?
        }

        impl $name {
            pub(crate) fn new($($dependency: &$shared),+) -> std::sync::Arc<$name> {
                std::sync::Arc::new($name {
                    $($dependency: $dependency.clone(),)+
                    $($($field: Default::default(),)+)?
                })
            }
        }
    };
}
