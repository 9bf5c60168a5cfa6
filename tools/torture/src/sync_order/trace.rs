//! Parses the output of `strace -f -ttt -yy` into start and end events for each system call.
//! Because strace stops a thread at each event until it has logged it, the line order is consistent
//! with the happens-before order.

use std::collections::HashMap;

/// The start or the end of a system call.
#[derive(Debug)]
pub(super) enum SyscallEvent<'a> {
    Start(Syscall<'a>),
    End { call: Syscall<'a>, succeeded: bool },
}

/// A system call on a file descriptor.
#[derive(Debug, Clone, Copy)]
pub(super) struct Syscall<'a> {
    pub(super) name: &'a str,
    /// The path or socket of the file descriptor.
    pub(super) target: &'a str,
    /// All arguments, as strace prints them.
    pub(super) arguments: &'a str,
}

/// Parses all events in order.
pub(super) fn events(text: &str) -> Vec<SyscallEvent<'_>> {
    let mut events = Vec::new();
    let mut unfinished: HashMap<&str, Syscall<'_>> = HashMap::new();
    for line in text.lines() {
        let Some((pid, rest)) =
            split_first_word(line).and_then(|(pid, rest)| Some((pid, split_first_word(rest)?.1)))
        else {
            continue;
        };
        if let Some(resumed) = rest.strip_prefix("<... ") {
            if let Some(call) = unfinished.remove(pid).filter(|call| resumed.starts_with(call.name))
            {
                events.push(SyscallEvent::End { call, succeeded: succeeded(resumed) });
            }
            continue;
        }
        let Some(call) = call(rest) else {
            continue;
        };
        events.push(SyscallEvent::Start(call));
        if rest.ends_with("<unfinished ...>") {
            unfinished.insert(pid, call);
        } else {
            events.push(SyscallEvent::End { call, succeeded: succeeded(rest) });
        }
    }
    events
}

fn split_first_word(line: &str) -> Option<(&str, &str)> {
    line.trim_start().split_once(' ').map(|(first, rest)| (first, rest.trim_start()))
}

/// Parses `name(fd<target>, ...`.
fn call(text: &str) -> Option<Syscall<'_>> {
    let (name, arguments) = text.split_once('(')?;
    let (_, after) = arguments.split_once('<')?;
    // A socket name contains "->", so the closing ">" is the one followed by a comma, a parenthesis
    // or a space.
    let end = after
        .match_indices('>')
        .map(|(at, _)| at)
        .find(|at| after.get(at + 1..).is_some_and(|rest| rest.starts_with([',', ')', ' '])));
    Some(Syscall { name, target: after.get(..end.unwrap_or(after.len()))?, arguments })
}

/// Returns whether the call's return value, which is the last `= n` on the line, is non-negative.
fn succeeded(text: &str) -> bool {
    text.rsplit_once(" = ")
        .is_some_and(|(_, result)| !result.starts_with('-') && !result.starts_with('?'))
}
