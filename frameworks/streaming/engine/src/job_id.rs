//! Job ids: `NAME.UID`, or only a name.
//!
//! A name is unique only within one scheduler, and only until the job is removed. The random uid makes an id unique in
//! resources that jobs share: a snapshot store, Kafka's transactional ids and the directory of a sink. Local runs, and
//! jobs that were created by a scheduler without uids, use their name as their id.
//!
//! The whole id names the job's snapshot directory, which other users must not be able to guess. Sinks expose the id in
//! their output, so they get only its [`public`] part, which omits the second half of the uid.

/// The number of hexadecimal digits in each half of a uid.
const HALF_DIGITS: usize = 16;

/// Returns the id of a job with two random numbers as its uid.
pub fn new(name: &str, [public, private]: [u64; 2]) -> String {
    format!("{name}.{public:0HALF_DIGITS$x}{private:0HALF_DIGITS$x}")
}

/// Returns the id without the second half of its uid. The result is also a valid id.
pub fn public(id: &str) -> &str {
    let private = split(id).1.map_or(0, |uid| uid.len() - HALF_DIGITS);
    &id[..id.len() - private]
}

/// Splits an id into the job's name and its uid.
///
/// ```
/// use proffer_stream_engine::job_id;
///
/// let id = job_id::new("clicks", [255, 7]);
/// assert_eq!(job_id::split(job_id::public(&id)), ("clicks", Some("00000000000000ff")));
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
    let is_hexadecimal = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    is_hexadecimal && [HALF_DIGITS, 2 * HALF_DIGITS].contains(&text.len())
}
