//! The unified diff of two texts, by the greedy algorithm of Myers, "An O(ND) Difference Algorithm and Its Variations"
//! (1986).
//!
//! The scheduler compares texts that any team supplies, so the number of steps must be linear in their size. The crate
//! `similar` takes no such budget, only a deadline, with which the output would depend on the machine's load.

use std::ops::Range;

/// The number of unchanged lines shown before and after a change.
const CONTEXT_LINES: usize = 3;

/// The search for a shortest edit script stops at this length, and the whole text counts as replaced.
const EDITS_MAX: usize = 500;

/// The search also stops after this many steps for each byte of the texts, beyond a minimum.
const STEPS_PER_BYTE: usize = 8;
const STEPS_MIN: usize = 2_000;

/// A line with its terminator, and its sign: `-`, `+` or a space.
type Edit<'a> = (char, &'a str);

/// Returns the hunks of a unified diff, without file headers and line terminators.
pub(super) fn unified(from: &str, to: &str) -> Vec<String> {
    let edits = edits(from, to);
    let mut hunks: Vec<Range<usize>> = Vec::new();
    for (index, _) in edits.iter().enumerate().filter(|(_, (sign, _))| *sign != ' ') {
        let hunk = index.saturating_sub(CONTEXT_LINES)..edits.len().min(index + 1 + CONTEXT_LINES);
        match hunks.last_mut() {
            Some(last) if hunk.start <= last.end => last.end = hunk.end,
            _ => hunks.push(hunk),
        }
    }
    // One-line texts rarely end in a newline, so the "No newline" note is shown only if exactly one text ends in one.
    let notes_terminator = !from.is_empty() && !to.is_empty() && from.ends_with('\n') != to.ends_with('\n');
    let mut lines = Vec::new();
    // The lines that earlier hunks have added and removed. All lines between hunks are unchanged.
    let (mut added, mut removed) = (0, 0);
    for hunk in hunks {
        let span = |other_sign: char, earlier: &mut usize| {
            let others = edits[hunk.clone()]
                .iter()
                .filter(|(sign, _)| *sign == other_sign)
                .count();
            let (before, length) = (hunk.start - *earlier, hunk.len() - others);
            *earlier += others;
            format!("{},{length}", before + usize::from(length > 0))
        };
        lines.push(format!("@@ -{} +{} @@", span('+', &mut added), span('-', &mut removed)));
        for (sign, line) in &edits[hunk] {
            lines.push(format!("{sign}{}", line.strip_suffix('\n').unwrap_or(line)));
            if notes_terminator && !line.ends_with('\n') {
                lines.push("\\ No newline at end of file".to_owned());
            }
        }
    }
    lines
}

fn edits<'a>(from: &'a str, to: &'a str) -> Vec<Edit<'a>> {
    let steps_max = STEPS_MIN + STEPS_PER_BYTE * (from.len() + to.len());
    let [from, to] = [from, to].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
    shortest_edits(&from, &to, steps_max).unwrap_or_else(|| signed('-', &from).chain(signed('+', &to)).collect())
}

fn signed<'a>(sign: char, lines: &[&'a str]) -> impl DoubleEndedIterator<Item = Edit<'a>> {
    lines.iter().map(move |line| (sign, *line))
}

/// Returns `None` if more than [`EDITS_MAX`] lines are added or removed, or after `steps_max` steps.
fn shortest_edits<'a>(from: &[&'a str], to: &[&'a str], mut steps_max: usize) -> Option<Vec<Edit<'a>>> {
    // `rounds[edits][removals]` is the furthest position in `from` that a path reaches with `edits` edits, of which
    // `removals` are removals. The position in `to` is computed from these three numbers.
    let mut rounds: Vec<Vec<usize>> = Vec::new();
    for edits in 0..=EDITS_MAX {
        let mut round = Vec::with_capacity(edits + 1);
        for removals in 0..=edits {
            let start = rounds.last().map_or(0, |previous| last_edit(previous, removals).1);
            let in_to = |in_from: usize| in_from + edits - 2 * removals;
            let pairs = from.iter().skip(start).zip(to.iter().skip(in_to(start)));
            let end = start + pairs.take_while(|(old, new)| old == new).count();
            if (end, in_to(end)) == (from.len(), to.len()) {
                return Some(backtrack(&rounds, removals, from, to));
            }
            steps_max = steps_max.checked_sub(1 + end - start)?;
            round.push(end);
        }
        rounds.push(round);
    }
    None
}

/// Chooses the edit that extends a path of the previous round furthest. Returns its sign, and the position in `from`
/// after it.
fn last_edit(previous: &[usize], removals: usize) -> (char, usize) {
    let after_removal = removals.checked_sub(1).map(|fewer| previous[fewer] + 1);
    match previous.get(removals) {
        Some(after_addition) if after_removal <= Some(*after_addition) => ('+', *after_addition),
        _ => ('-', after_removal.unwrap_or_default()),
    }
}

fn backtrack<'a>(rounds: &[Vec<usize>], mut removals: usize, from: &[&'a str], to: &[&'a str]) -> Vec<Edit<'a>> {
    let (mut script, mut end) = (Vec::new(), from.len());
    for (earlier_edits, previous) in rounds.iter().enumerate().rev() {
        let (sign, start) = last_edit(previous, removals);
        script.extend(signed(' ', &from[start..end]).rev());
        removals -= usize::from(sign == '-');
        end = previous[removals];
        let line = match sign {
            '-' => from[end],
            _ => to[end + earlier_edits - 2 * removals],
        };
        script.push((sign, line));
    }
    script.extend(signed(' ', &from[..end]).rev());
    script.reverse();
    script
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn without(sign: char, edits: &[Edit<'_>]) -> String {
        edits.iter().filter(|edit| edit.0 != sign).map(|edit| edit.1).collect()
    }

    #[test]
    fn distant_changes_get_a_hunk_each() {
        let from: String = (1..=20).map(|number| format!("{number}\n")).collect();
        let to = from.replacen("2\n", "two\n", 1).replace("19\n", "");
        assert_eq!(
            unified(&from, &to).join("|"),
            "@@ -1,5 +1,5 @@| 1|-2|+two| 3| 4| 5|@@ -16,5 +16,4 @@| 16| 17| 18|-19| 20"
        );
        assert_eq!(
            unified("a", "a\n").join("|"),
            "@@ -1,1 +1,1 @@|-a|\\ No newline at end of file|+a"
        );
    }

    #[test]
    fn a_text_with_too_many_changes_counts_as_replaced() {
        let (from, to) = ("a\nb\n".repeat(EDITS_MAX), "a\nc\n".repeat(EDITS_MAX));
        let edits = edits(&from, &to);
        assert_eq!(edits.len(), 4 * EDITS_MAX);
        assert_eq!((without('+', &edits), without('-', &edits)), (from.clone(), to.clone()));
    }

    proptest! {
        #[test]
        fn the_edits_are_complete_and_minimal(from in "([abc]?\n){0,9}a?", to in "([abc]?\n){0,9}a?") {
            let edits = edits(&from, &to);
            prop_assert_eq!((&without('+', &edits), &without('-', &edits)), (&from, &to));
            // The length of the longest common subsequence, by dynamic programming.
            let mut common = vec![0; to.split_inclusive('\n').count() + 1];
            for old in from.split_inclusive('\n') {
                let above = common.clone();
                for (index, new) in to.split_inclusive('\n').enumerate() {
                    common[index + 1] = (above[index] + usize::from(old == new)).max(above[index + 1]).max(common[index]);
                }
            }
            prop_assert_eq!(common.pop(), Some(edits.iter().filter(|edit| edit.0 == ' ').count()));
        }
    }
}
