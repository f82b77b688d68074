//! Turns a merge patch (RFC 7396) into edits.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::scan::{self, Entries};
use crate::{Budget, Change, Edits, Error, Location, Match, Node, Parsed, Type};

impl Edits<'_> {
    /// Adds the edits that merge a patch into each match. A patch of `null` replaces a match, and does not remove it.
    ///
    /// # Errors
    /// The document would be too deep or too large, or the budget is used up.
    pub fn merge(
        &mut self,
        mut matches: Vec<Match<'_>>,
        patch: &Parsed<'_>,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        matches.sort_by(|left, right| left.location.cmp(&right.location));
        matches.dedup_by(|left, right| left.location == right.location);
        if matches
            .iter()
            .any(|it| it.location.len() + patch.depth > crate::DEPTH_MAX.max(it.location.len()))
        {
            return Err(Error::TooDeep);
        }
        let mut rest = matches.as_slice();
        while let Some(outer) = rest.first() {
            let nested;
            let count = rest.iter().take_while(|it| it.location.starts_with(&outer.location));
            (nested, rest) = rest.split_at(count.count());
            if nested.len() == 1 {
                self.merge_at(&mut outer.location.clone(), outer.value, &patch.text, budget)?;
                continue;
            }
            // Matches within each other may change the same members, so each sees the result of those within it.
            let mut text = outer.value.text().into_owned();
            for inner in nested.iter().rev() {
                budget.spend(text.len())?;
                let mut location: Location =
                    inner.location.iter().skip(outer.location.len()).copied().collect();
                let target =
                    location.iter().try_fold(Node::of(&text), |it, at| it.child(*at as usize));
                let Some(target) = target else {
                    unreachable!("earlier matches keep their places")
                };
                let mut edits = Edits::new(self.room());
                edits.merge_at(&mut location, target, &patch.text, budget)?;
                text = edits.applied_to(&text);
            }
            self.push(&outer.location, Change::Replace(text.into()), 0)?;
        }
        Ok(())
    }

    fn merge_at(
        &mut self,
        location: &mut Location,
        target: Node<'_>,
        patch: &[u8],
        budget: &mut Budget,
    ) -> Result<(), Error> {
        budget.spend(patch.len() / 8)?;
        if target.kind() != Type::Object || !patch.starts_with(b"{") {
            let mut text = Vec::new();
            write_without_nulls(patch, &mut text);
            return self.push(location, Change::Replace(Cow::Owned(text)), 0);
        }
        let mut members: BTreeMap<_, _> =
            Entries::of(patch).map(|it| (it.name, it.value)).collect();
        let mut children = (0..).zip(target.children());
        while !members.is_empty()
            && let Some((position, child)) = children.next()
        {
            let Some(value) = members.remove(child.name) else { continue };
            location.push(position);
            match value {
                b"null" => self.push(location, Change::Remove, 0)?,
                _ => self.merge_at(location, child.value, value, budget)?,
            }
            location.pop();
        }
        let mut added = Vec::new();
        write_members(patch, |name| members.contains_key(name), &mut added);
        if added.is_empty() { Ok(()) } else { self.push(location, Change::append(added.into()), 0) }
    }
}

/// Appends what a patch makes of a value that is no object.
fn write_without_nulls(patch: &[u8], out: &mut Vec<u8>) {
    if !patch.starts_with(b"{") {
        return out.extend_from_slice(patch);
    }
    out.push(b'{');
    write_members(patch, |_| true, out);
    out.push(b'}');
}

fn write_members(patch: &[u8], is_new: impl Fn(&[u8]) -> bool, out: &mut Vec<u8>) {
    let start = out.len();
    for member in Entries::of(patch).filter(|it| it.value != b"null" && is_new(it.name)) {
        scan::join(out, start, member.name);
        out.push(b':');
        write_without_nulls(member.value, out);
    }
}
