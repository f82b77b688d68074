//! Deliberately broken rules, which show that the simulator notices a wrong design. They exist only in tests.

/// One rule that is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variant {
    NoTieBreak,
    NoFloorFromLosingType,
    SharesByLastStamp,
    CollectByAge,
    CollectByOwnHave,
    NoStaleCheck,
    NoCheckOfOldWrites,
    ContinueLostShare,
    NoCarriedDeadline,
    InitialReplaces,
    LaterBoundWins,
    NoAnswerToEvicted,
    NoCompareBack,
    NoExposedStamp,
    EvictWithoutTtl,
    RepeatInvalidations,
}

#[cfg(test)]
thread_local! {
    pub static BROKEN: std::cell::Cell<Option<Variant>> = const { std::cell::Cell::new(None) };
}

impl Variant {
    #[cfg(test)]
    pub fn is_on(self) -> bool {
        BROKEN.get() == Some(self)
    }

    #[cfg(not(test))]
    #[inline]
    pub fn is_on(self) -> bool {
        false
    }
}
