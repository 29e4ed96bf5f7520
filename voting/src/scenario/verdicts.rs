//! A macro that declares the verdicts of a scenario.

/// Declares an enum with the verdicts of a scenario. Each verdict has a name for the API, and a
/// [`Severity`](crate::scenario::Severity).
///
/// ```
/// engine::verdicts! {
///     /// The state of a pump.
///     pub enum Pump { Works = "WORKS" Normal, Leaks = "LEAKS" Warning, Broken = "BROKEN" Critical }
/// }
/// # use engine::scenario::{Severity, Verdict};
/// assert_eq!(Pump::Leaks.name(), "LEAKS");
/// assert_eq!(Pump::Leaks.severity(), Severity::Warning);
/// assert_eq!(Pump::ALL, [Pump::Works, Pump::Leaks, Pump::Broken]);
/// ```
#[macro_export]
macro_rules! verdicts {
    (
        $(#[$attribute:meta])*
        $visibility:vis enum $type:ident { $($verdict:ident = $name:literal $severity:ident),+ $(,)? }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        $visibility enum $type {
            $(#[doc = concat!("`", $name, "`")] $verdict,)+
        }

        impl $crate::scenario::Verdict for $type {
            const ALL: &'static [Self] = &[$(Self::$verdict),+];

            fn name(self) -> &'static str {
                match self { $(Self::$verdict => $name,)+ }
            }

            fn severity(self) -> $crate::scenario::Severity {
                match self { $(Self::$verdict => $crate::scenario::Severity::$severity,)+ }
            }
        }
    };
}
