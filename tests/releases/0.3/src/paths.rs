//! Every public path of the third release, generated from its source. The compiler checks that each one still exists.
#![allow(unused_imports, reason = "the imports are the test")]

use agent_sim::connection::Args as _;
use agent_sim::delivery::{Delivery as _, Outcome as _};
use agent_sim::generator::{
    Generator as _, Observation as _, Paced as _, Settings as _, Slot as _, Timed as _,
};
use agent_sim::ndjson::{Replay as _, parse as _, parse_with as _, write as _};
use agent_sim::pace::{Pacer as _, Rate as _, Speed as _, now_ms as _};
use agent_sim::profile::{Args as _, Files as _, Profile as _, Settings as _, sample as _};
use agent_sim::progress::Progress as _;
use agent_sim::record::Record as _;
use agent_sim::recorder::{Config as _, run as _};
use agent_sim::replay::{Config as _, run as _};
use agent_sim::report::{Config as _, run as _};
use agent_sim::schema::{Field as _, Kind as _, Schema as _};
use agent_sim::share::Share as _;
use agent_sim::simulate::{Config as _, run as _};
use agent_sim::summary::Summary as _;
use agent_sim::waves::{Attack as _, Sky as _, Waves as _, millis as _};
use agent_sim::{Cli as _, Command as _, run as _};
use common::avro::put::{Put as _, length as _, long as _, optional as _, text as _};
use common::avro::{Decoder as _, Encoder as _, Error as _, Schema as _};
use common::config::secret::{Text as _, read as _, without_login as _};
use common::config::{
    Error as _, Validate as _, parse as _, parse_from as _, parse_part as _, parse_toml as _,
    peek as _, program as _, texts as _, toml_mistake as _, try_parse as _,
};
use common::http::access::{
    Access as _, Args as _, Caller as _, Internal as _, Peer as _, Roles as _, Stranger as _,
    check as _, refuse as _,
};
use common::http::server::{
    Answers as _, LARGEST_BODY as _, Limits as _, listen as _, listen_address as _,
    raise_file_limit as _, read_body as _, serve as _,
};
use common::http::{Problem as _, panicked as _};
use common::incident::{
    CALM_FOR_MS as _, MOST_LISTED as _, Sight as _, began_ms as _, shortened as _,
};
use common::kafka::access::{
    Access as _, Operation as _, TopicAccess as _, refuses_group as _, topics as _,
};
use common::kafka::certificates::outdated as _;
use common::kafka::errors::{Remedy as _, cause as _, code as _, is_forgotten as _, remedy as _};
use common::kafka::native::{AnyClient as _, pass_on as _, serve_logs as _};
use common::kafka::permissions::{
    Access as _, Answer as _, Missing as _, Need as _, Operation as _, Resource as _, ask as _,
    refused_groups as _,
};
use common::kafka::token::Source as _;
use common::kafka::{
    Args as _, Consumer as _, Context as _, LARGEST_RECORD_BYTES as _, Producer as _, Setting as _,
    Writer as _, await_connection as _, create as _, create_with as _, explain as _, trouble as _,
};
use common::metrics::{Kind as _, Metric as _, Metrics as _, recorder as _};
use common::now_ms as _;
use common::output::{complain as _, flush as _, say as _};
use common::panics::{catch as _, catch_async as _, end_the_process as _};
use common::partitioner::{murmur2 as _, partition_of as _};
use common::past::{PATIENCE as _, Topic as _, consumer as _, schema as _};
use common::pem::{authorities as _, identity as _};
use common::permissions::{
    Access as _, Answer as _, Missing as _, Need as _, Operation as _, Resource as _, ask as _,
    refused_groups as _,
};
use common::record::{Error as _, REASONS as _, Reader as _, Record as _};
use common::registry::{Args as _, Error as _, LEARNS_WITHIN as _, Registry as _, records_in as _};
use common::schema::{
    Acknowledgement as _, Action as _, AnyCommand as _, Basis as _, CLEAR_ACKNOWLEDGEMENT as _,
    CLEAR_OVERRIDE as _, CLEAR_SILENCE as _, COMMAND_SCHEMAS as _, Cause as _,
    ClearAcknowledgement as _, ClearOverride as _, ClearSilence as _, Command as _,
    DEAD_LETTER as _, DELETE_OBJECT as _, DeadLetter as _, DeleteObject as _, Event as _,
    Evidence as _, FirstReport as _, INCIDENT_EVENT as _, INCIDENT_MESSAGE as _, IfVersion as _,
    Incident as _, IncidentEvent as _, IncidentMessage as _, Override as _, PER_SECOND as _,
    Pause as _, Peak as _, Phase as _, RULES_IN_FORCE as _, RulesInForce as _,
    SET_ACKNOWLEDGEMENT as _, SET_SILENCE as _, SET_STATE as _, SITE_ATTACK_REPORT as _,
    STATE as _, SetAcknowledgement as _, SetSilence as _, SetState as _, Severity as _,
    Silence as _, SiteAttackReport as _, SiteAttackReportRead as _, SiteAttackVerdict as _,
    State as _, Taken as _, UNDETERMINED as _, Verdict as _, Vote as _, VoteValue as _,
    with_unit as _,
};
use common::shutdown::{
    Shutdown as _, exit as _, on_hang_up as _, on_signal as _, restart_for_certificates as _,
    run as _,
};
use common::states::{Next as _, Positions as _, States as _, positions as _};
use common::telemetry::{Args as _, Format as _, init as _, reload_on_hang_up as _};
use common::text::{decode as _, is_utf16 as _, read as _};
use common::time::{moment as _, moment_from_now as _, other_unit as _};
use common::topics::{
    Found as _, LARGE_RECORDS as _, LARGEST_RECORD_BYTES as _, Names as _, SMALL_SEGMENTS as _,
    Settings as _, Spec as _, Topics as _, check_application_id as _, ensure as _,
    wait_at_most as _, wait_for as _, wait_for_access as _,
};
use common::wire::{
    Error as _, HEADER_LEN as _, MAGIC as _, header as _, put_header as _, split as _,
};
use engine::commit::{
    CALL_ENDS_WITHIN as _, CommitBarrier as _, CommitSignal as _, Committer as _, ErrorAction as _,
    LastOutputs as _, Missing as _, Outcome as _, Renewed as _, Request as _, Settings as _,
    StoreAccess as _, claim_id as _, classify as _, classify_flags as _, is_refused as _,
    missing as _, transactional as _, undelivered as _,
};
use engine::config::Args as _;
use engine::digest::{Comparison as _, Digest as _, EVERY_MS as _, Verdict as _, of_row as _};
use engine::epoch::{
    Destination as _, Epoch as _, Output as _, Outputs as _, ROW_BYTES as _, Row as _, Rows as _,
    TaskEpoch as _,
};
use engine::fetch::{
    Batch as _, End as _, Fetched as _, Fetcher as _, Messages as _, SourceRecord as _,
    bound_queue as _,
};
use engine::guard::{
    Findings as _, Settings as _, archive_need as _, deleted_changelog as _, grown_changelog as _,
    needs as _, reset_command as _, start as _, too_few_partitions as _,
};
use engine::identity::{Identity as _, Slot as _, claim as _, slots as _};
use engine::instance::config::Args as _;
use engine::instance::identity::{Identity as _, Slot as _, claim as _, slots as _};
use engine::instance::kafka_monitor::{
    Findings as _, Settings as _, archive_need as _, deleted_changelog as _, grown_changelog as _,
    needs as _, reset_command as _, start as _, too_few_partitions as _,
};
use engine::instance::query::{
    InstanceView as _, LocalTask as _, Outcome as _, Query as _, Route as _, StandbyView as _,
    TaskView as _, TopicId as _, View as _,
};
use engine::instance::reset::{Survey as _, Target as _, execute as _, survey as _};
use engine::instance::{Instance as _, Options as _, Settings as _};
use engine::intake::{
    Intake as _, Limits as _, MAX_RECORD_BYTES as _, SourceRecord as _, check_key as _,
    inspect as _,
};
use engine::kafka::LOOK_AHEAD as _;
use engine::kafka::fetch::{
    Batch as _, End as _, Fetched as _, Fetcher as _, Messages as _, SourceRecord as _,
    bound_queue as _,
};
use engine::kafka::produce::{Message as _, Producer as _, Records as _, Topic as _};
use engine::kafka::transactional::{
    abort_hanging as _, claim_id as _, is_refused as _, transactional as _,
};
use engine::lookup::Lookup as _;
use engine::membership::assign::{
    Before as _, Candidate as _, Members as _, Rules as _, Share as _, assign as _,
};
use engine::membership::lease::{Lease as _, now as _};
use engine::membership::link::{
    HEARTBEAT_INTERVAL as _, Heartbeats as _, LeaderElection as _, LeaderRequest as _,
    LeadershipChange as _, Link as _, Spares as _, Update as _, abort_hanging as _, fence as _,
    leader_id as _,
};
use engine::membership::local::{
    Action as _, Held as _, LocalPartitions as _, Phase as _, worker_of as _,
};
use engine::membership::{
    Assignment as _, Cluster as _, FORGOTTEN_AFTER as _, InstanceId as _,
    LEADER_REPLACED_AFTER as _, Member as _, Plan as _, PlanNumber as _, PlanRow as _,
    RestoreRow as _, Role as _, Row as _, Rules as _, SUSPECTED_AFTER as _,
    SUSPECTED_AFTER_AT_MOST as _, Start as _, Status as _, TaskRow as _, Update as _, VERSION as _,
    Writer as _,
};
use engine::memory::{LEAST_MIB as _, Pool as _, Reservation as _, Shares as _};
use engine::metrics::METRICS as _;
use engine::objects::{Entry as _, Objects as _};
use engine::processor::{
    Context as _, EARLIER_RELEASE as _, Event as _, Failure as _, Processor as _, Reason as _,
    Record as _, Rejected as _, Value as _,
};
use engine::produce::{Message as _, Producer as _, Records as _, Topic as _};
use engine::query::{
    InstanceView as _, LocalTask as _, Outcome as _, Query as _, Route as _, StandbyView as _,
    TaskView as _, TopicId as _, View as _,
};
use engine::reset::{Survey as _, Target as _, execute as _, survey as _};
use engine::restore::{
    Done as _, Job as _, Phase as _, RestoreProgress as _, Settings as _, Stores as _, start as _,
};
use engine::scenario::address::canonical as _;
use engine::scenario::general::address::canonical as _;
use engine::scenario::general::majority::{Count as _, KOfN as _, Rules as _, parse_weight as _};
use engine::scenario::general::{
    Case as _, Decision as _, FreshVote as _, Histogram as _, Measurement as _, Opinion as _,
    Previous as _, Scenario as _, Tally as _, Verdict as _, VoteValue as _,
};
use engine::scenario::histogram::Histogram as _;
use engine::scenario::history::{Command as _, Transition as _};
use engine::scenario::late::{LateReport as _, LateReports as _};
use engine::scenario::majority::{Count as _, KOfN as _, Rules as _, parse_weight as _};
use engine::scenario::object::{
    Current as _, Expired as _, Object as _, OverrideRow as _, Replaced as _, Slot as _,
    Stored as _, VoteOutcome as _, VotePosition as _, verdict_at as _, verdict_index as _,
};
use engine::scenario::replay::{Found as _, Replay as _};
use engine::scenario::verify::{
    Anchor as _, Checked as _, Input as _, Outcome as _, Partition as _, Past as _, Published as _,
    Times as _, Tolerance as _, Unchecked as _, Verifier as _,
};
use engine::scenario::view::{
    Alarm as _, Transition as _, agents_needed as _, alarm as _, count as _, history as _,
    is_unusual as _, state as _, state_with_incident as _, state_with_why as _, verdict as _,
    verdicts as _, votes_needed as _,
};
use engine::scenario::{
    Codecs as _, Decision as _, Measurement as _, Opinion as _, Scenario as _,
    ScenarioProcessor as _, Severity as _, Tally as _, Verdict as _, check_time as _,
};
use engine::service::{
    Context as _, Encoder as _, Event as _, Failure as _, JsonValue as _, Processor as _,
    Reason as _, Record as _, Rejected as _, Service as _, Value as _,
};
use engine::store::digest::{
    Comparison as _, Digest as _, EVERY_MS as _, Verdict as _, of_row as _,
};
use engine::store::memory::{LEAST_MIB as _, Pool as _, Reservation as _, Shares as _};
use engine::store::origin::Origin as _;
use engine::store::rows::{ROW_BYTES as _, Row as _, RowRef as _, Rows as _};
use engine::store::{
    Class as _, ClassChange as _, DIGEST as _, Error as _, FIRST_OBJECT_LAYOUT as _, Folder as _,
    IsMarked as _, MAX_OFFLINE_MS as _, OBJECT as _, OBJECT_LAYOUT as _, Reason as _, SOURCE as _,
    Shared as _, Store as _, TIMER as _, Trouble as _, UPGRADED_OBJECT_LAYOUT as _, row_key as _,
    too_old as _,
};
use engine::task::epoch::{
    Destination as _, Epoch as _, Output as _, Outputs as _, ROW_BYTES as _, Row as _, Rows as _,
    TaskEpoch as _,
};
use engine::task::intake::{
    Intake as _, Limits as _, MAX_RECORD_BYTES as _, SourceRecord as _, check_key as _,
    inspect as _,
};
use engine::task::lookup::Lookup as _;
use engine::task::objects::{Entry as _, Objects as _};
use engine::task::processor::{
    Context as _, EARLIER_RELEASE as _, Event as _, Failure as _, Processor as _, Reason as _,
    Record as _, Rejected as _, Value as _,
};
use engine::task::timers::{Timer as _, TimerOf as _, Timers as _};
use engine::task::{Load as _, Progress as _, Schemas as _, Settings as _, Task as _};
use engine::testing::{
    Facts as _, MAX_SKEW_MS as _, ProcessorDriver as _, Random as _, TestDriver as _, compare as _,
};
use engine::timers::{Timer as _, TimerOf as _, Timers as _};
use engine::watchdog::{Pulse as _, Watchdog as _, spawn as _};
use engine::worker::commit::{
    CALL_ENDS_WITHIN as _, CommitBarrier as _, CommitSignal as _, Committer as _, ErrorAction as _,
    LastOutputs as _, Missing as _, Outcome as _, Renewed as _, Request as _, Settings as _,
    StoreAccess as _, claim_id as _, classify as _, classify_flags as _, is_refused as _,
    missing as _, transactional as _, undelivered as _,
};
use engine::worker::watchdog::{Pulse as _, Watchdog as _, spawn as _};
use engine::worker::{
    Factory as _, Order as _, Report as _, Settings as _, now_ms as _, start as _,
};
use engine::{clap as _, humantime as _, serde as _, verdicts as _};
use from_file::{
    Counted as _, File as _, FromFile as _, Level as _, Read as _, Report as _, Rules as _,
    Vote as _,
};
use notifier::commands::run as _;
use notifier::metrics::METRICS as _;
use notifier::{Config as _, run as _};
use site_attack::site::canonical as _;
use site_attack::{SiteAttack as _, SiteAttackBy as _};
use state_service::config::{Common as _, Config as _};
use state_service::metrics::METRICS as _;
use state_service::processor::{Config as _, main as _, run as _};
use state_service::{Config as _, main as _, run as _};
