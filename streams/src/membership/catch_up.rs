//! Steps that are only safe after a membership topic was read to its end. The reading must begin after the reason for
//! the step has arisen, so a reason that comes up during a catch-up waits for the next one.

/// One of the two membership topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MembershipTopic {
    Instances,
    Plans,
}

/// Why a topic must be read to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CatchUpReason {
    /// This worker has started. A new owner of its partitions may have fenced the worker before it, but has not fenced
    /// the new producer. So the instance must know the plan that names the new owner.
    Ready(u32),
    /// This worker has replaced its producer, with the same risk as in [`Self::Ready`].
    Renewed(u32),
    /// The next plan must be based on the last plan of the previous leader.
    Elected,
    /// Other instances may have taken over partitions while the lease was expired.
    LeaseExpired,
    /// An absent owner is being fenced. It may just have returned and renewed its lease, which its heartbeats would show.
    Fence,
}

impl CatchUpReason {
    fn topic(self) -> MembershipTopic {
        match self {
            Self::Fence => MembershipTopic::Instances,
            _ => MembershipTopic::Plans,
        }
    }
}

/// The reasons of the catch-up under way, and those that wait for a later one.
#[derive(Debug, Default)]
pub(super) struct CatchUps {
    current: Option<Vec<CatchUpReason>>,
    waiting: Vec<CatchUpReason>,
}

impl CatchUps {
    pub(super) fn request(&mut self, reason: CatchUpReason) {
        if !self.waiting.contains(&reason) {
            self.waiting.push(reason);
        }
    }

    pub(super) fn cancel(&mut self, reason: CatchUpReason) {
        for reasons in self.current.iter_mut().chain([&mut self.waiting]) {
            reasons.retain(|other| *other != reason);
        }
    }

    pub(super) fn is_pending(&self, reason: CatchUpReason) -> bool {
        let mut all = self.current.iter().chain([&self.waiting]);
        all.any(|reasons| reasons.contains(&reason))
    }

    /// Returns the next catch-up, if one is needed and none is under way.
    pub(super) fn begin(&mut self) -> Option<(MembershipTopic, Vec<CatchUpReason>)> {
        if self.current.is_some() {
            return None;
        }
        let topic = self.waiting.first()?.topic();
        let reasons = self
            .waiting
            .extract_if(.., |reason| reason.topic() == topic);
        Some((topic, self.current.insert(reasons.collect()).clone()))
    }

    /// Ends the catch-up under way, and returns its reasons.
    pub(super) fn finish(&mut self) -> Vec<CatchUpReason> {
        self.current.take().unwrap_or_default()
    }
}
