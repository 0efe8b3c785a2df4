//! Tracks the subject that a log entry is working on, so that the replica knows what to quarantine if the entry fails.

use super::{About, Subject};

/// Called when an entry has finished its work on a subject. Tests panic here to simulate a bug.
pub type Observer<'a> = dyn Fn(&Subject) + 'a;

#[derive(Default)]
pub struct Suspect<'a> {
    about: Option<About>,
    pub observer: Option<Box<Observer<'a>>>,
}

impl Suspect<'_> {
    pub(crate) fn clear(&mut self) {
        self.about = None;
    }

    pub(super) fn set(&mut self, about: About) {
        self.about = Some(about);
    }

    /// Returns the last subject that the latest entry worked on.
    pub fn about(&self) -> Option<&About> {
        self.about.as_ref()
    }
}
