//! Parsing of an image's `STOPSIGNAL`: a signal name with or without `SIG`, or a number.

/// Signals 1 to 31, as x86, arm64 and RISC-V number them (signal(7)).
pub(crate) const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM",
    "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "PWR", "SYS",
];
/// The real-time signals of glibc. Docker and podman use these numbers whatever C library the image has.
const RTMIN: u8 = 34;
const RTMAX: u8 = 64;

/// Returns the signal's number.
pub(super) fn parse(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = match text.strip_prefix("SIG").unwrap_or(&text) {
        "IOT" => "ABRT",
        "CLD" => "CHLD",
        "POLL" => "IO",
        "RTMIN" => "RTMIN+0",
        "RTMAX" => "RTMAX-0",
        name => name,
    };
    let number = if let Some(offset) = name.strip_prefix("RTMIN+") {
        RTMIN.checked_add(offset.parse().ok()?)?
    } else if let Some(offset) = name.strip_prefix("RTMAX-") {
        RTMAX
            .checked_sub(offset.parse().ok()?)
            .filter(|number| *number >= RTMIN)?
    } else {
        let by_name = (1..).zip(NAMES).find(|(_, known)| *known == name);
        by_name.map(|(number, _)| number).or_else(|| name.parse().ok())?
    };
    (1..=RTMAX).contains(&number).then_some(number.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_are_parsed() {
        for (text, number) in [
            ("SIGQUIT", libc::SIGQUIT),
            ("term", libc::SIGTERM),
            ("SIGWINCH", libc::SIGWINCH),
            ("SIGPWR", libc::SIGPWR),
            ("SIGSYS", libc::SIGSYS),
            ("SIGIOT", libc::SIGABRT),
            ("SIGRTMIN", 34),
            ("SIGRTMIN+3", 37),
            ("RTMAX-1", 63),
            ("37", 37),
        ] {
            assert_eq!(parse(text), Some(number), "{text}");
        }
        for text in [
            "",
            "SIG",
            "0",
            "65",
            "-1",
            "STOPP",
            "RTMIN+31",
            "RTMIN+255",
            "RTMIN-1",
            "RTMAX-31",
            "RTMAX-99",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
