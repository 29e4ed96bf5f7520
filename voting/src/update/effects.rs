//! What must follow from the steps of an update. Each step returns its own effects, and `finish` adds them up.

/// By default, nothing follows.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Effects {
    /// Must the state be published even if the verdict stays, for example because a silence has expired?
    pub(crate) must_publish: bool,
    /// Is it time to publish an ongoing alarm again, with the events that have arrived since it began?
    pub(crate) has_new_events: bool,
    /// Has an operator caused the change, directly or through a mute or a silence that takes effect now?
    pub(crate) is_by_operator: bool,
    /// Is the change a report whose agent is muted or withdrawn?
    pub(crate) is_excluded_report: bool,
    /// Has trouble just reached the end that its agent announced, or has an operator excluded it?
    pub(crate) has_trouble_ended: bool,
    /// Has a mute or a withdrawal just removed a vote for trouble?
    pub(crate) has_excluded_trouble: bool,
    /// Has a check just begun to report a problem?
    pub(crate) is_new_problem: bool,
    /// Is the change a problem report that can give the incident other fields?
    pub(crate) may_change_fields: bool,
    /// Has a dismissal closed the incident? The state is published with it, and then it is removed.
    pub(crate) has_closed_incident: bool,
    /// Has a new outage begun, although the verdict may be the same?
    pub(crate) is_new_outage: bool,
    /// Did the object have a fresh vote or an incident until now? Then its idle time starts now at the earliest.
    pub(crate) was_active: bool,
    /// When the object must be updated again because something expires, in ms since 1970.
    pub(crate) next_ms: Option<i64>,
}

impl Effects {
    /// Only says that something expires at this time, such as a new override.
    #[inline(always)]
    pub(crate) fn expiry_at(next_ms: Option<i64>) -> Self {
        Self {
            next_ms,
            ..Self::default()
        }
    }

    /// Adds the effects of another step. Of two times, the earlier one counts.
    #[inline(always)]
    pub(crate) fn add(&mut self, other: Self) {
        self.must_publish |= other.must_publish;
        self.has_new_events |= other.has_new_events;
        self.is_by_operator |= other.is_by_operator;
        self.is_excluded_report |= other.is_excluded_report;
        self.has_trouble_ended |= other.has_trouble_ended;
        self.has_excluded_trouble |= other.has_excluded_trouble;
        self.is_new_problem |= other.is_new_problem;
        self.may_change_fields |= other.may_change_fields;
        self.has_closed_incident |= other.has_closed_incident;
        self.is_new_outage |= other.is_new_outage;
        self.was_active |= other.was_active;
        if let Some(other_ms) = other.next_ms {
            self.next_ms = Some(self.next_ms.map_or(other_ms, |own_ms| own_ms.min(other_ms)));
        }
    }

    /// What a second attempt after a panic must know. The first attempt has removed the votes for trouble already, so
    /// the second one could not find out how the trouble has ended.
    pub(crate) fn for_retry(self) -> Self {
        Self {
            has_trouble_ended: self.has_trouble_ended,
            has_excluded_trouble: self.has_excluded_trouble,
            has_closed_incident: self.has_closed_incident,
            must_publish: self.has_closed_incident,
            ..Self::default()
        }
    }
}
