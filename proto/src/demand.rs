//! Labels that tell the allocator more about declared demand and running tasks than the frozen `mesos.v1` messages can.
//!
//! The options of a request are the reservation labels of an empty resource named `options`. Masters before 0.1.3
//! ignore that resource, and treat the request as plain demand.

use std::time::Duration;

use crate::output_labels::value;
use crate::v1::resource::{ReservationInfo, reservation_info};
use crate::v1::scheduler::offer_constraints::RoleConstraints;
use crate::{Rejection, ids, json, v1};

/// The maximum number of requests in one REQUEST. Masters before 0.1.3 accept [`SHAPES_MAX`](crate::limits::SHAPES_MAX).
pub const REQUESTS_MAX: usize = 512;
/// The maximum number of agents that one request avoids.
pub const AVOIDED_MAX: usize = 256;
/// The maximum `count` of a request with the option `gang`.
pub const GANG_MAX: u32 = 10_000;
/// The maximum number of long-running workloads that one framework declares.
pub const WORKLOADS_MAX: usize = 32_768;

/// The name of an offer's attribute, and the key of a task's label, with the id of the request that it serves.
pub const REQUEST: &str = "proffer_request";
/// The task label whose value `true` marks a task that does not finish by itself. The allocator never waits for it.
/// The value `false` marks a task that does, although it has `discovery` or a health check.
pub const LONG_RUNNING: &str = "long_running";
/// The task label with the name of the long-running workload that the task belongs to. When the task terminates, the
/// master holds its resources for that workload.
pub const WORKLOAD: &str = "proffer_workload";
/// The task label whose value `true` lets the master preempt the task for long-running work that is within the
/// guarantee of another role.
pub const PREEMPTIBLE: &str = "proffer_preemptible";
/// The task label that lets the master preempt the task while its role is above its fair share. The value is the notice
/// period in milliseconds.
pub const ELASTIC: &str = "elastic_notice_ms";
/// The status label with the Unix time in milliseconds at which the master will kill an elastic task.
pub const LEAVE_BY: &str = "leave_by_ms";
/// The label that the master adds to a task with a `max_completion_time`: the Unix time in milliseconds at which that
/// ends. A later leader learns it from the agent.
pub const ENDS_BY: &str = "ends_by_ms";

const OPTIONS: &str = "options";

/// The options of one request of a REQUEST call.
///
/// ```
/// use std::time::Duration;
/// use proffer_proto::demand::RequestOptions;
/// use proffer_proto::resources::Resources;
///
/// let resources = Resources::parse("cpus:4")?;
/// let mut request = proffer_proto::v1::Request { resources: resources.to_wire(), ..Default::default() };
/// let mut options = RequestOptions::default();
/// options.id = Some("solve-17".to_owned());
/// options.time_limit = Some(Duration::from_secs(60));
/// options.gang = true;
/// options.write(&mut request);
/// assert_eq!(RequestOptions::read(&request)?, options);
/// assert_eq!(Resources::from_wire(&request.resources)?, resources);
/// # Ok::<(), proffer_proto::Rejection>(())
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct RequestOptions {
    /// A name that is unique among the framework's requests. Offers that the master makes for this request carry it:
    /// see [`offered_request`]. `time_limit` and `gang` require it.
    pub id: Option<String>,
    /// The longest `max_completion_time` of the tasks, plus their grace period. It lets them use resources that are held
    /// for a later start.
    pub time_limit: Option<Duration>,
    /// True if resources for all `count` tasks must be offered at once.
    pub gang: bool,
    /// True if no two of the tasks may share a host name.
    pub one_per_host: bool,
    /// True if the members of a gang should be on as many agents as have room. By default they are packed.
    pub spread: bool,
    /// True if the request only lets its role have ordinary offers, as if no demand were declared. Its resources and
    /// its count do not matter. The role's other requests keep their effect on held resources.
    pub any_offers: bool,
    /// The conditions on agents, in addition to the role's offer constraints.
    pub constraints: Option<RoleConstraints>,
    /// The agents on which the tasks must not run.
    pub avoid: Vec<v1::AgentId>,
    /// The long-running workload of the tasks. The request gets the resources that are held for that workload in
    /// dedicated offers. Without an `id`, these carry the workload's name.
    pub workload: Option<String>,
    /// Set if the request asks for nothing, and declares that `workload` consists of this many tasks with the request's
    /// resources. It holds until the next such declaration or subscription. Masters before 0.1.4 must not get it.
    pub workload_size: Option<u32>,
    /// True if the request only sets the count of the declared request with its `id`. It needs no resources, and its
    /// count may be 0. Masters before 0.1.4 must not get it.
    pub count_only: bool,
}

impl RequestOptions {
    /// Stores the options in a request, in place of any earlier ones.
    pub fn write(&self, request: &mut v1::Request) {
        request.resources.retain(|resource| !is_options(resource));
        let flag = |is_set: bool| is_set.then(|| "true".to_owned());
        let constraints = self.constraints.as_ref().map(json::encode);
        let single = [
            ("id", self.id.clone()),
            (
                "time_limit_ms",
                self.time_limit
                    .map(|limit| limit.as_nanos().div_ceil(1_000_000).to_string()),
            ),
            ("gang", flag(self.gang)),
            ("one_per_host", flag(self.one_per_host)),
            ("spread", flag(self.spread)),
            ("any_offers", flag(self.any_offers)),
            ("count_only", flag(self.count_only)),
            ("workload", self.workload.clone()),
            ("workload_size", self.workload_size.map(|size| size.to_string())),
            (
                "constraints",
                constraints.map(|text| String::from_utf8_lossy(&text).into_owned()),
            ),
        ];
        let avoided = self.avoid.iter().map(|agent| ("avoid", Some(agent.value.clone())));
        let present = single.into_iter().chain(avoided).filter(|(_, value)| value.is_some());
        let labels: Vec<v1::Label> = present
            .map(|(key, value)| v1::Label {
                key: key.to_owned(),
                value,
            })
            .collect();
        if labels.is_empty() {
            return;
        }
        request.resources.push(v1::Resource {
            name: OPTIONS.to_owned(),
            r#type: v1::value::Type::Scalar as i32,
            scalar: Some(v1::value::Scalar { value: 0.0 }),
            reservations: vec![ReservationInfo {
                r#type: Some(reservation_info::Type::Dynamic as i32),
                role: Some(OPTIONS.to_owned()),
                labels: Some(v1::Labels { labels }),
                ..ReservationInfo::default()
            }],
            ..v1::Resource::default()
        });
    }

    /// Reads the options of a request. Unknown keys are ignored, so that later releases can add some.
    ///
    /// # Errors
    /// A rejection that names the malformed option.
    pub fn read(request: &v1::Request) -> Result<Self, Rejection> {
        let resources = request.resources.iter().filter(|resource| is_options(resource));
        let reservations = resources.flat_map(|resource| &resource.reservations);
        let labels = reservations.flat_map(|reservation| &reservation.labels);
        let mut options = Self::default();
        for label in labels.flat_map(|labels| &labels.labels) {
            options
                .set(&label.key, label.value())
                .map_err(|rejection| rejection.within(OPTIONS))?;
        }
        if options.id.is_none() && (options.gang || options.time_limit.is_some()) {
            return Err(Rejection::new(
                "options.id",
                "is missing",
                "an id beside `gang` and `time_limit_ms`",
            ));
        }
        if options.gang && request.count() > GANG_MAX {
            let problem = format!("is {}", request.count());
            return Err(Rejection::new("count", problem, format!("up to {GANG_MAX} for a gang")));
        }
        Ok(options)
    }

    fn set(&mut self, key: &str, text: &str) -> Result<(), Rejection> {
        let invalid = |accepted: &str| Rejection::new(key, "has an invalid value", accepted);
        let flag = || text.parse().map_err(|_| invalid("`true` or `false`"));
        match key {
            "id" => {
                ids::check_chosen(text, key)?;
                self.id = Some(text.to_owned());
            }
            "time_limit_ms" => {
                let milliseconds = text.parse().map_err(|_| invalid("a whole number of milliseconds"))?;
                self.time_limit = Some(Duration::from_millis(milliseconds));
            }
            "workload" => {
                ids::check_chosen(text, key)?;
                self.workload = Some(text.to_owned());
            }
            "workload_size" => self.workload_size = Some(text.parse().map_err(|_| invalid("a number of tasks"))?),
            "gang" => self.gang = flag()?,
            "one_per_host" => self.one_per_host = flag()?,
            "spread" => self.spread = flag()?,
            "any_offers" => self.any_offers = flag()?,
            "count_only" => self.count_only = flag()?,
            "constraints" => {
                self.constraints = Some(json::decode(text.as_bytes()).map_err(|rejection| rejection.within(key))?);
            }
            "avoid" if self.avoid.len() == AVOIDED_MAX => {
                return Err(Rejection::new(
                    key,
                    "names too many agents",
                    format!("up to {AVOIDED_MAX}"),
                ));
            }
            "avoid" => self.avoid.push(text.into()),
            _ => {}
        }
        Ok(())
    }
}

fn is_options(resource: &v1::Resource) -> bool {
    resource.name == OPTIONS && resource.scalar.is_some_and(|scalar| scalar.value == 0.0)
}

/// Returns the id of the request that an offer was made for. Such an offer has exactly the resources of some tasks of
/// that request, and must not be used for others.
pub fn offered_request(offer: &v1::Offer) -> Option<&str> {
    let attribute = offer.attributes.iter().rfind(|attribute| attribute.name == REQUEST)?;
    Some(&attribute.text.as_ref()?.value)
}

/// Returns the attribute that marks an offer as made for a request.
pub fn request_attribute(id: &str) -> v1::Attribute {
    v1::Attribute {
        name: REQUEST.to_owned(),
        r#type: v1::value::Type::Text as i32,
        text: Some(v1::value::Text { value: id.to_owned() }),
        ..v1::Attribute::default()
    }
}

/// Returns true if a task has the label [`LONG_RUNNING`].
pub fn is_long_running(labels: Option<&v1::Labels>) -> bool {
    value(labels, LONG_RUNNING) == Some("true")
}

/// Returns true if a task's labels mark it as batch work: [`LONG_RUNNING`] is `false`, or it is [`PREEMPTIBLE`].
pub fn is_batch_work(labels: Option<&v1::Labels>) -> bool {
    value(labels, LONG_RUNNING).map_or_else(|| is_preemptible(labels), |text| text == "false")
}

/// Returns the value of the label [`WORKLOAD`], if it is a valid name.
pub fn workload(labels: Option<&v1::Labels>) -> Option<&str> {
    value(labels, WORKLOAD).filter(|name| ids::check_chosen(name, WORKLOAD).is_ok())
}

/// Returns true if a task has the label [`PREEMPTIBLE`].
pub fn is_preemptible(labels: Option<&v1::Labels>) -> bool {
    value(labels, PREEMPTIBLE) == Some("true")
}

/// Returns the notice period of a task with the label [`ELASTIC`].
pub fn elastic_notice(labels: Option<&v1::Labels>) -> Option<Duration> {
    value(labels, ELASTIC)?.parse().ok().map(Duration::from_millis)
}

/// Returns the value of the label [`ENDS_BY`].
pub fn ends_by(labels: Option<&v1::Labels>) -> Option<u64> {
    value(labels, ENDS_BY)?.parse().ok()
}

/// Returns the Unix time in milliseconds by which an elastic task must have left, if the status is such a notice.
pub fn leave_by(status: &v1::TaskStatus) -> Option<u64> {
    value(status.labels.as_ref(), LEAVE_BY)?.parse().ok()
}

/// Returns true if a maintenance window has begun or begins within `run_time`, and has not ended. `now` is in
/// milliseconds since the Unix epoch.
pub fn is_maintenance_due(window: &v1::Unavailability, now: u64, run_time: Duration) -> bool {
    let millis = |nanoseconds: i64| u64::try_from(nanoseconds / 1_000_000).unwrap_or_default();
    let start = millis(window.start.nanoseconds);
    let end = window.duration.map(|duration| start + millis(duration.nanoseconds));
    u128::from(start) <= u128::from(now) + run_time.as_millis() && end.is_none_or(|end| now < end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::scheduler::offer_constraints::role_constraints::Group;

    #[test]
    fn options_round_trip_and_replace_earlier_ones() {
        let options = RequestOptions {
            id: Some("a".to_owned()),
            time_limit: Some(Duration::from_millis(1500)),
            gang: true,
            one_per_host: true,
            spread: true,
            any_offers: true,
            constraints: Some(RoleConstraints {
                groups: vec![Group::default()],
            }),
            avoid: vec!["a1".into(), "a2".into()],
            workload: Some("web".to_owned()),
            workload_size: Some(3),
            count_only: true,
        };
        let mut request = v1::Request::default();
        options.write(&mut request);
        options.write(&mut request);
        assert_eq!(RequestOptions::read(&request), Ok(options));
        RequestOptions::default().write(&mut request);
        assert_eq!(request, v1::Request::default());
    }

    #[test]
    fn a_gang_needs_an_id() {
        let mut request = v1::Request::default();
        RequestOptions {
            gang: true,
            ..RequestOptions::default()
        }
        .write(&mut request);
        let message = RequestOptions::read(&request).expect_err("no id").to_string();
        assert!(message.starts_with("`options.id` is missing"), "{message}");
    }
}
