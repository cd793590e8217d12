//! Asks for the id of a topic, which changes when the topic is created again. rdkafka 0.40 has no wrappers for these calls.
#![expect(unsafe_code, reason = "librdkafka only has a C interface")]

use std::ffi::{CStr, CString, c_char};
use std::time::Duration;

use rdkafka::bindings as c;
use rdkafka::client::{Client, ClientContext};
use rdkafka::message::BorrowedMessage;

/// Calls a function of librdkafka that destroys an object, when it is dropped.
struct Owned<T>(*mut T, unsafe extern "C" fn(*mut T));

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: the object was made by librdkafka, and has no other owner.
            unsafe { self.1(self.0) }
        }
    }
}

/// The broker from which a message was fetched, and which can be asked for the id of the message's topic.
pub(super) fn broker_of(message: &BorrowedMessage<'_>) -> Option<i32> {
    // SAFETY: the pointer is valid as long as the message.
    Some(unsafe { c::rd_kafka_message_broker_id(message.ptr()) }).filter(|broker| *broker >= 0)
}

/// The id in hexadecimal, as `broker` knows it; empty if that broker is older than Kafka 2.8.
pub(super) fn fetch<C: ClientContext>(
    client: &Client<C>,
    broker: i32,
    topic: &str,
    timeout: Duration,
) -> Result<String, String> {
    let name = CString::new(topic).map_err(|error| error.to_string())?;
    let (mut names, mut message, timeout_ms) = ([name.as_ptr()], [0 as c_char; 256], timeout.as_millis() as i32);
    // SAFETY: the client outlives all these objects, librdkafka copies the name, and `message` has the given length.
    unsafe {
        let queue = Owned(c::rd_kafka_queue_new(client.native_ptr()), c::rd_kafka_queue_destroy);
        let topics = Owned(
            c::rd_kafka_TopicCollection_of_topic_names(names.as_mut_ptr(), 1),
            c::rd_kafka_TopicCollection_destroy,
        );
        let options =
            c::rd_kafka_AdminOptions_new(client.native_ptr(), c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS);
        let options = Owned(options, c::rd_kafka_AdminOptions_destroy);
        c::rd_kafka_AdminOptions_set_request_timeout(options.0, timeout_ms, message.as_mut_ptr(), message.len());
        c::rd_kafka_AdminOptions_set_broker(options.0, broker, message.as_mut_ptr(), message.len());
        c::rd_kafka_DescribeTopics(client.native_ptr(), topics.0, options.0, queue.0);
        id_in(&Owned(c::rd_kafka_queue_poll(queue.0, 2 * timeout_ms), c::rd_kafka_event_destroy))
    }
}

fn id_in(event: &Owned<c::rd_kafka_event_t>) -> Result<String, String> {
    // SAFETY: each pointer is checked before it is used, and belongs to the event.
    unsafe {
        let text = |text: *const c_char| CStr::from_ptr(text).to_string_lossy().into_owned();
        if event.0.is_null() {
            return Err("no response".to_owned());
        }
        let (result, mut count) = (c::rd_kafka_event_DescribeTopics_result(event.0), 0);
        if result.is_null() || c::rd_kafka_event_error(event.0) != c::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
            return Err(text(c::rd_kafka_event_error_string(event.0)));
        }
        let topics = c::rd_kafka_DescribeTopics_result_topics(result, &raw mut count);
        if count != 1 {
            return Err(format!("the response has {count} topics"));
        }
        let (error, id) = (c::rd_kafka_TopicDescription_error(*topics), c::rd_kafka_TopicDescription_topic_id(*topics));
        if !error.is_null() {
            return Err(text(c::rd_kafka_error_string(error)));
        }
        Ok(match (c::rd_kafka_Uuid_most_significant_bits(id), c::rd_kafka_Uuid_least_significant_bits(id)) {
            (0, 0) => String::new(),
            (high, low) => format!("{high:016x}{low:016x}"),
        })
    }
}
