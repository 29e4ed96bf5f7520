//! What rdkafka does only for clients that are polled: passing on their logs and errors, and giving them tokens.

#![allow(unsafe_code)]

use std::{
    ffi::{CStr, CString, c_char, c_void},
    ptr,
};

use rdkafka::{
    ClientContext,
    admin::AdminClient,
    bindings::{self as rdsys, rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR},
    client::Client,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer as _, ConsumerContext, StreamConsumer},
    error::{KafkaError, KafkaResult},
    message::BorrowedMessage,
    producer::{BaseProducer, Producer as _, ProducerContext, ThreadedProducer},
};

use super::token;
use crate::process::time::now_ms;

/// The lifetime that librdkafka is told for each token. librdkafka uses it only to decide when it asks again. So each
/// client has a new token within seconds, also if the old one was refused long before its end.
const TOKEN_REFRESH_MS: i64 = 2_000;

/// Any consumer, producer or admin client of rdkafka.
pub trait AnyClient {
    /// The part that all kinds of clients have in common.
    fn base(&self) -> &Client<impl ClientContext>;
}

macro_rules! any_client {
    ($kind:ident, $context:ident, $method:ident) => {
        impl<C: $context + 'static> AnyClient for $kind<C> {
            fn base(&self) -> &Client<impl ClientContext> {
                self.$method()
            }
        }
    };
}

any_client!(BaseConsumer, ConsumerContext, client);
any_client!(StreamConsumer, ConsumerContext, client);
any_client!(BaseProducer, ProducerContext, client);
any_client!(ThreadedProducer, ProducerContext, client);
any_client!(AdminClient, ClientContext, inner);

/// The epoch of the leader that has appended a record; -1 if the broker does not tell it.
pub(super) fn leader_epoch(message: &BorrowedMessage<'_>) -> i32 {
    // SAFETY: the message is alive.
    unsafe { rdsys::rd_kafka_message_leader_epoch(message.ptr()) }
}

/// The high watermark of a partition as of the last fetch response, `None` before the first. Sends no request.
#[must_use]
pub fn last_known_end(
    client: &Client<impl ClientContext>,
    topic: &str,
    partition: i32,
) -> Option<i64> {
    let topic = CString::new(topic).ok()?;
    let (mut low, mut high) = (-1, -1);
    // SAFETY: the client is alive, the topic is a C string, and `low` and `high` are valid for writes.
    let answer = unsafe {
        rdsys::rd_kafka_get_watermark_offsets(
            client.native_ptr(),
            topic.as_ptr(),
            partition,
            &raw mut low,
            &raw mut high,
        )
    };
    (answer == RD_KAFKA_RESP_ERR_NO_ERROR && high >= 0).then_some(high)
}

/// The value of the last header with this name. rdkafka's own functions panic if the name of any header is not UTF-8.
#[must_use]
pub fn last_header<'m>(message: &'m BorrowedMessage<'_>, name: &str) -> Option<&'m [u8]> {
    let (mut list, mut value, mut len) = (ptr::null_mut(), ptr::null(), 0);
    // SAFETY: the message owns the list, and the list owns the value.
    unsafe {
        let is_found = rdsys::rd_kafka_message_headers(message.ptr(), &raw mut list)
            == RD_KAFKA_RESP_ERR_NO_ERROR
            && rdsys::rd_kafka_header_get_last(
                list,
                CString::new(name).ok()?.as_ptr(),
                &raw mut value,
                &raw mut len,
            ) == RD_KAFKA_RESP_ERR_NO_ERROR;
        (is_found && !value.is_null()).then(|| std::slice::from_raw_parts(value.cast(), len))
    }
}

/// The size of all headers of a record, in bytes.
#[must_use]
pub fn header_bytes(message: &BorrowedMessage<'_>) -> usize {
    let (mut list, mut name, mut value) = (ptr::null_mut(), ptr::null(), ptr::null());
    let (mut count, mut len, mut bytes) = (0, 0, 0);
    // SAFETY: the message owns the list, and the list owns the names, which are C strings.
    unsafe {
        let has_any = rdsys::rd_kafka_message_headers(message.ptr(), &raw mut list)
            == RD_KAFKA_RESP_ERR_NO_ERROR;
        while has_any
            && rdsys::rd_kafka_header_get_all(
                list,
                count,
                &raw mut name,
                &raw mut value,
                &raw mut len,
            ) == RD_KAFKA_RESP_ERR_NO_ERROR
        {
            // Two bytes are for the lengths.
            bytes += CStr::from_ptr(name).count_bytes() + len + 2;
            count += 1;
        }
    }
    bytes
}

/// Passes the waiting logs and errors of a client to its context. Discards all other events, so the client must neither
/// read nor write records.
pub fn serve_logs(client: &Client<impl ClientContext>) {
    // SAFETY: the client is alive. The queue's handle and each event are destroyed once, after their last use.
    unsafe {
        let queue = rdsys::rd_kafka_queue_get_main(client.native_ptr());
        while let Some(event) = ptr::NonNull::new(rdsys::rd_kafka_queue_poll(queue, 0)) {
            pass_on(event.as_ptr(), &**client.context());
            rdsys::rd_kafka_event_destroy(event.as_ptr());
        }
        rdsys::rd_kafka_queue_destroy(queue);
    }
}

/// Passes `event` to `context`, if it is a log line or an error.
///
/// # Safety
/// The event must be valid.
pub unsafe fn pass_on(event: *mut rdsys::rd_kafka_event_t, context: &impl ClientContext) {
    // SAFETY: the parts of the event live as long as the event.
    unsafe {
        match rdsys::rd_kafka_event_type(event) {
            rdsys::RD_KAFKA_EVENT_ERROR => {
                let error = KafkaError::Global(rdsys::rd_kafka_event_error(event).into());
                let text = CStr::from_ptr(rdsys::rd_kafka_event_error_string(event));
                context.error(error, &text.to_string_lossy());
            }
            rdsys::RD_KAFKA_EVENT_LOG => {
                let (mut facility, mut text, mut level) = (ptr::null(), ptr::null(), 0);
                let answer = rdsys::rd_kafka_event_log(
                    event,
                    &raw mut facility,
                    &raw mut text,
                    &raw mut level,
                );
                if answer == 0 {
                    context.log(
                        // Syslog levels: 4 is a warning, and lower levels are more severe.
                        if level <= 4 {
                            RDKafkaLogLevel::Warning
                        } else {
                            RDKafkaLogLevel::Debug
                        },
                        &CStr::from_ptr(facility).to_string_lossy(),
                        &CStr::from_ptr(text).to_string_lossy(),
                    );
                }
            }
            _ => {}
        }
    }
}

/// Lets a background thread of librdkafka fetch the tokens of a new client, whether the client is polled or not. The
/// client must have the setting `enable_sasl_queue`.
pub(super) fn supply_tokens(client: &Client<impl ClientContext>) -> KafkaResult<()> {
    let client = client.native_ptr();
    // SAFETY: rdkafka has no way to set the callback before it creates a client, so this writes it into the settings of
    // the live client. Only the thread that serves the SASL queue reads the callback, and the next call starts that
    // thread. librdkafka waits for the thread before it frees the client.
    unsafe {
        let settings = rdsys::rd_kafka_conf(client).cast_mut();
        rdsys::rd_kafka_conf_set_oauthbearer_token_refresh_cb(settings, Some(give_token));
        let error = rdsys::rd_kafka_sasl_background_callbacks_enable(client);
        if error.is_null() {
            return Ok(());
        }
        let why = text(rdsys::rd_kafka_error_string(error));
        rdsys::rd_kafka_error_destroy(error);
        Err(KafkaError::ClientCreation(why))
    }
}

/// Answers librdkafka's request for a token. `provider` is the setting `sasl.oauthbearer.config`.
unsafe extern "C" fn give_token(
    client: *mut rdsys::rd_kafka_t,
    provider: *const c_char,
    _: *mut c_void,
) {
    // SAFETY: librdkafka passes a live client and its setting, and copies the reason.
    unsafe {
        if let Err(why) =
            token::current(&text(provider)).and_then(|token| set_token(client, &token))
        {
            rdsys::rd_kafka_oauthbearer_set_token_failure(client, c_text(&why).as_ptr());
        }
    }
}

/// Gives a client a token, together with the pairs in its setting `sasl.oauthbearer.extensions`.
///
/// # Safety
/// The client must be alive.
unsafe fn set_token(client: *mut rdsys::rd_kafka_t, token: &str) -> Result<(), String> {
    let mut buffer: [c_char; 4096] = [0; 4096];
    let mut size = buffer.len();
    // SAFETY: librdkafka writes at most the given size into the buffer, with a final zero, and copies all texts.
    unsafe {
        let (settings, name) = (rdsys::rd_kafka_conf(client), c"sasl.oauthbearer.extensions");
        rdsys::rd_kafka_conf_get(settings, name.as_ptr(), buffer.as_mut_ptr(), &raw mut size);
        let pairs = text(buffer.as_ptr());
        let parts = pairs
            .split_terminator(',')
            .flat_map(|pair| pair.splitn(2, '='));
        let parts: Vec<CString> = parts.map(|part| c_text(part.trim())).collect();
        let mut parts: Vec<*const c_char> = parts.iter().map(|part| part.as_ptr()).collect();
        let code = rdsys::rd_kafka_oauthbearer_set_token(
            client,
            c_text(token).as_ptr(),
            now_ms() + TOKEN_REFRESH_MS,
            // librdkafka only logs this name. The brokers take the user's name from the token.
            c"token".as_ptr(),
            parts.as_mut_ptr(),
            parts.len(),
            buffer.as_mut_ptr(),
            buffer.len(),
        );
        match code {
            RD_KAFKA_RESP_ERR_NO_ERROR => Ok(()),
            _ => Err(text(buffer.as_ptr())),
        }
    }
}

/// Converts a text for librdkafka. A zero byte, which C cannot represent, becomes a space.
pub(super) fn c_text(text: &str) -> CString {
    CString::new(text.replace('\0', " ")).unwrap_or_default()
}

/// # Safety
/// `pointer` is null, or points to a text that ends with a zero.
pub(super) unsafe fn text(pointer: *const c_char) -> String {
    if pointer.is_null() {
        String::new()
    } else {
        // SAFETY: the caller guarantees that the text is valid.
        let text = unsafe { CStr::from_ptr(pointer) };
        text.to_string_lossy().into_owned()
    }
}
