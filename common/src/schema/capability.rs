//! What this release can do, and the previous one cannot. During a rolling upgrade, instances use only what all of them have.

macro_rules! capabilities {
    (PREVIOUS_LAYOUT = $previous:literal; $($(#[$doc:meta])* $name:ident = $layout:literal,)*) => {
        /// A feature that is used only while all running instances have it.
        ///
        /// Each instance announces one number, its *layout*. It has all capabilities up to that number.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Capability {
            $($(#[$doc])* $name,)*
        }

        impl Capability {
            /// The layout of the previous release. An instance does not start beside one with a lower layout.
            pub const PREVIOUS_LAYOUT: u8 = $previous;

            /// The layout that this release announces.
            pub const NEWEST_LAYOUT: u8 = *[Self::PREVIOUS_LAYOUT, $($layout),*].last().expect("a layout");

            /// The first layout with this capability.
            #[must_use]
            #[inline(always)]
            pub const fn layout(self) -> u8 {
                match self {
                    $(Self::$name => $layout,)*
                }
            }

            /// Does an instance with this layout have the capability? The layout is 0 while it is unknown.
            #[must_use]
            #[inline(always)]
            pub const fn is_in(self, layout: u8) -> bool {
                layout >= self.layout()
            }
        }
    };
}

// A new capability comes last, with a doc comment and the next number, as in the test below. Code that uses it first asks
// `Context::all_have` or `Query::all_have`, and tests simulate the previous release with `run_release_with`. After a release,
// its capabilities and their gates are removed.
capabilities! {
    // Release 0.10.
    PREVIOUS_LAYOUT = 17;
    /// Rows have the paces of checks, the delays of steady statuses, which votes are from before a mute, past findings, and the
    /// later details of an incident.
    NewSections = 18,
}

#[cfg(test)]
mod tests {
    #![allow(unreachable_pub, reason = "the macro declares a public type")]

    capabilities! {
        PREVIOUS_LAYOUT = 17;
        /// Rows with a new section.
        Example = 18,
    }

    #[test]
    fn a_new_capability_raises_the_layout_and_the_previous_release_does_not_have_it() {
        assert_eq!(Capability::NEWEST_LAYOUT, 18);
        assert!(Capability::Example.is_in(Capability::NEWEST_LAYOUT));
        assert!(!Capability::Example.is_in(Capability::PREVIOUS_LAYOUT));
    }
}
