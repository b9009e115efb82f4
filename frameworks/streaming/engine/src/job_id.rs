//! Job ids: `NAME.UID`, or only a name.
//!
//! A name is unique only within one scheduler, and only until the job is removed. The random uid makes an id unique wherever jobs
//! meet: in a snapshot store, in Kafka's transactional ids and in the directory of a sink. Local runs, and jobs that were created
//! by a scheduler without uids, use their name as their id.

/// The number of hexadecimal digits in a uid.
const UID_DIGITS: usize = 16;

/// Returns the id of a job with a random number as its uid.
pub fn new(name: &str, random: u64) -> String {
    format!("{name}.{random:0UID_DIGITS$x}")
}

/// Splits an id into the job's name and its uid.
///
/// ```
/// use proffer_stream_engine::job_id;
///
/// assert_eq!(job_id::split(&job_id::new("clicks", 255)), ("clicks", Some("00000000000000ff")));
/// assert_eq!(job_id::split("clicks.v2"), ("clicks.v2", None));
/// ```
pub fn split(id: &str) -> (&str, Option<&str>) {
    match id.rsplit_once('.') {
        Some((name, uid)) if is_uid(uid) => (name, Some(uid)),
        _ => (id, None),
    }
}

/// Returns the job's name.
pub fn name(id: &str) -> &str {
    split(id).0
}

fn is_uid(text: &str) -> bool {
    text.len() == UID_DIGITS && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
