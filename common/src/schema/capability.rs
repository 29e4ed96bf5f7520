//! What this release can do, and the previous one cannot. During a rolling upgrade, instances use only what all of them have.

macro_rules! capabilities {
    ($($(#[$doc:meta])* $name:ident = $layout:literal,)*) => {
        /// A feature that is used only while all running instances have it.
        ///
        /// Each instance announces one number, its *layout*. It has all capabilities up to that number.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Capability {
            $($(#[$doc])* $name,)*
        }

        impl Capability {
            /// The layout that this release announces.
            pub const NEWEST_LAYOUT: u8 = *[$($layout),*].last().expect("a capability");

            /// The first layout with this capability.
            #[must_use]
            #[inline(always)]
            pub const fn layout(self) -> u8 {
                match self {
                    $(Self::$name => $layout,)*
                }
            }
        }
    };
}

// A new capability comes last, with the next number. After a release, its capabilities and their gates are removed.
capabilities! {
    /// Commands that need the signature of an instance whenever the instances have a token.
    SignedCommands = 14,
    /// Ids in which the query of a URL is replaced by a hash.
    HiddenQueries = 14,
    /// Rows with votes and peaks that are real numbers.
    RealNumbers = 15,
    /// Rows with the pace of a vote, with an override that ends with its incident, and with signed reports from fast clocks.
    SenderTimes = 16,
    /// Rows with a held alarm or its release.
    HeldAlarms = 17,
    /// Rows with the details of an incident, and commands that undo an action.
    IncidentDetails = 17,
}

impl Capability {
    /// The layout of the previous release, which is 0.9. An instance does not start beside one with a lower layout.
    pub const PREVIOUS_LAYOUT: u8 = 13;

    /// Does an instance with this layout have the capability? The layout is 0 while it is unknown.
    #[must_use]
    #[inline(always)]
    pub const fn is_in(self, layout: u8) -> bool {
        layout >= self.layout()
    }
}
