//! The table of what each release can do. During a rolling upgrade, instances use only what all of them have.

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

// A new capability comes last, with the next number.
capabilities! {
    /// Overrides and deletions. All releases have them.
    Overrides = 3,
    /// An object's history, evidence, acknowledgement and silence.
    History = 5,
    /// Incidents, and the lists of objects in trouble.
    Incidents = 6,
    /// Several checks of one agent.
    Checks = 7,
    /// Mutes, withdrawn votes, and the list of agents.
    Exclusions = 8,
    /// The list for firewalls.
    PlainLists = 8,
    /// Time that comes from the log.
    Ticks = 9,
    /// Verdicts that are kept after an outage.
    GracePeriods = 9,
    /// Checks that count events.
    Events = 9,
    /// Silences for all objects that match a pattern.
    PatternSilences = 9,
    /// Lists that are filtered by id.
    IdFilters = 9,
    /// For a service that does not vote: commands that set values, and the stored position of its copier.
    ValueCommands = 9,
    /// Several changes of mutes and silences that wait for one sweep.
    ChangeQueue = 10,
    /// A grace period for forwarded reports, while the service was away.
    AwaitedCopies = 11,
    /// Ticks that have a header instead of a value.
    TicksInHeaders = 11,
    /// Events that are counted by their own times, and their summaries.
    EventWindows = 12,
    /// For a scenario: the stored position of its copier.
    CopiedReports = 13,
    /// Commands that need the signature of an instance whenever the instances have a token.
    SignedCommands = 14,
    /// Ids in which the query of a URL is replaced by a hash.
    HiddenQueries = 14,
}

impl Capability {
    /// Does an instance with this layout have the capability? The layout is 0 while it is unknown.
    #[must_use]
    #[inline(always)]
    pub const fn is_in(self, layout: u8) -> bool {
        matches!(self, Self::Overrides) || layout >= self.layout()
    }
}
