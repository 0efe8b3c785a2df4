//! Iterates over postings, the index entries that name the runs with an attribute value, in list order.
//!
//! The only operation is to seek the next run at or after a position. An OR takes the earliest next run of its parts.
//! An AND leapfrogs: each posting list seeks to the run that the previous list found, until all agree, so the cost
//! depends on the shortest list.

use statemachine::tables::{Place, Term};
use statemachine::{Fault, Kv};

/// Bounds for the number of postings read ahead. The number doubles while most postings are used rather than skipped.
const AHEAD_MIN: usize = 8;
const AHEAD_MAX: usize = 1024;

/// Position before all runs.
pub(super) const FIRST: Place = [0; 27];

#[derive(Debug, Clone)]
pub(super) enum Postings {
    /// The runs that have one particular attribute value.
    Of(Reader),
    /// A fixed set of runs, in list order.
    Fixed(Vec<Place>),
    All(Vec<Postings>),
    Any(Vec<Postings>),
}

/// Result of looking for the next run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Run(Place),
    /// The search ran out of effort at this position, and found no run before it.
    NotBefore(Place),
    End,
}

impl Postings {
    pub(super) fn of(term: Term) -> Self {
        Self::Of(Reader { term, ahead: Vec::new(), at: 0, given: 0, is_last: false })
    }

    /// Finds the next run from `from` on, which must never decrease. Each list consulted costs one unit of `effort`; at 0, the
    /// search may stop early.
    pub(super) fn next(&mut self, rows: &dyn Kv, from: &Place, effort: &mut usize) -> Result<Next, Fault> {
        *effort = effort.saturating_sub(1);
        match self {
            Self::Of(reader) => Ok(reader.next(rows, from)?.map_or(Next::End, Next::Run)),
            Self::Fixed(places) => {
                let at = places.partition_point(|place| place < from);
                Ok(places.get(at).map_or(Next::End, |place| Next::Run(*place)))
            }
            Self::All(parts) => next_of_all(parts, rows, from, effort),
            Self::Any(parts) => next_of_any(parts, rows, from, effort),
        }
    }
}

fn next_of_all(parts: &mut [Postings], rows: &dyn Kv, from: &Place, effort: &mut usize) -> Result<Next, Fault> {
    let mut at = *from;
    loop {
        let before = at;
        for part in &mut *parts {
            match part.next(rows, &at, effort)? {
                Next::Run(place) => at = place,
                Next::NotBefore(place) => return Ok(Next::NotBefore(place)),
                Next::End => return Ok(Next::End),
            }
        }
        // If a later part has skipped ahead, the first parts must be checked at the new position.
        if at == before {
            return Ok(Next::Run(at));
        }
        if *effort == 0 {
            return Ok(Next::NotBefore(at));
        }
    }
}

/// Finds the next run of any list, and drops lists that have ended.
fn next_of_any(parts: &mut Vec<Postings>, rows: &dyn Kv, from: &Place, effort: &mut usize) -> Result<Next, Fault> {
    let (mut run, mut not_before) = (None::<Place>, None::<Place>);
    let mut open = Vec::with_capacity(parts.len());
    for mut part in parts.drain(..) {
        let least = match part.next(rows, from, effort)? {
            Next::Run(place) => (&mut run, place),
            Next::NotBefore(place) => (&mut not_before, place),
            Next::End => continue,
        };
        *least.0 = Some(least.0.map_or(least.1, |place| place.min(least.1)));
        open.push(part);
    }
    *parts = open;
    Ok(match (run, not_before) {
        (None, None) => Next::End,
        (Some(run), None) => Next::Run(run),
        (Some(run), Some(place)) if run <= place => Next::Run(run),
        (_, Some(place)) => Next::NotBefore(place),
    })
}

/// Reads the posting list of one attribute value, with read-ahead.
#[derive(Debug, Clone)]
pub(super) struct Reader {
    term: Term,
    ahead: Vec<Place>,
    /// Index of the current position in `ahead`.
    at: usize,
    /// Number of positions in `ahead` that were returned.
    given: usize,
    /// True if the list ends with `ahead`.
    is_last: bool,
}

impl Reader {
    fn next(&mut self, rows: &dyn Kv, from: &Place) -> Result<Option<Place>, Fault> {
        self.at += self.ahead[self.at..].iter().take_while(|place| *place < from).count();
        if self.at == self.ahead.len() && !self.is_last {
            // Shrink the read-ahead if most of the previous batch was skipped.
            let is_used = self.given * 4 >= self.ahead.len();
            let max = if is_used { (self.ahead.len() * 2).clamp(AHEAD_MIN, AHEAD_MAX) } else { AHEAD_MIN };
            self.ahead = self.term.places(rows, from, max)?;
            (self.at, self.given) = (0, 0);
            self.is_last = self.ahead.len() < max;
        }
        self.given += 1;
        Ok(self.ahead.get(self.at).copied())
    }
}

/// Returns the position right after this one.
pub(super) fn after(place: &Place) -> Place {
    let mut next = *place;
    for byte in next.iter_mut().rev() {
        *byte = byte.wrapping_add(1);
        if *byte != 0 {
            break;
        }
    }
    next
}

/// Returns the position right before this one.
pub(super) fn before(place: &Place) -> Place {
    let mut last = *place;
    for byte in last.iter_mut().rev() {
        *byte = byte.wrapping_sub(1);
        if *byte != u8::MAX {
            break;
        }
    }
    last
}
