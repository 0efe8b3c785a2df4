//! Remembers what an entry is working on, so that the replica knows what to blame if the entry fails.

use super::{About, Subject};

/// Called when an entry has finished its work on a subject. Tests panic in it, as a bug in that work would.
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

    /// Returns what the latest entry worked on last.
    pub fn about(&self) -> Option<&About> {
        self.about.as_ref()
    }
}
