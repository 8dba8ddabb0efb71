// The elected replica reads a meter every second and publishes the reading.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "program.h"

#define TEXT(text) (&(program_string_t){(uint8_t *)(text), strlen(text)})
#define LOG(level, text) wasi_logging_logging_log(WASI_LOGGING_LOGGING_LEVEL_##level, TEXT("sample"), text)
#define MUST(call) do { if (!(call)) { LOG(ERROR, TEXT("failed: " #call)); exit(1); } } while (0)

static wasi_keyvalue_store_own_bucket_t bucket;
static sampan_library_modbus_own_client_t meter;
static sampan_library_mqtt_own_client_t broker;

static void publish_reading(void) {
    program_list_u16_t words;
    sampan_library_modbus_error_t error;
    if (!sampan_library_modbus_method_client_read_input_registers(sampan_library_modbus_borrow_client(meter), 1, 0, 2,
                                                                  &words, &error)) {
        LOG(WARN, TEXT("the meter cannot be read"));
        sampan_library_modbus_error_free(&error);
        return;
    }
    int64_t number;
    MUST(wasi_keyvalue_atomics_increment(wasi_keyvalue_store_borrow_bucket(bucket), TEXT("readings"), 1, &number,
                                         &(wasi_keyvalue_atomics_error_t){0}));
    char text[64];
    snprintf(text, sizeof text, "reading %lld: %u Wh", number, (uint32_t)words.ptr[0] << 16 | words.ptr[1]);
    program_list_u16_free(&words);

    program_option_string_t topic;
    MUST(wasi_config_store_get(TEXT("topic"), &topic, &(wasi_config_store_error_t){0}));
    sampan_library_mqtt_message_t message = {
        .topic = topic.is_some ? topic.val : *TEXT("energy"),
        .payload = {(uint8_t *)text, strlen(text)},
        .qos = SAMPAN_LIBRARY_MQTT_QOS_AT_LEAST_ONCE,
    };
    MUST(sampan_library_mqtt_method_client_publish(sampan_library_mqtt_borrow_client(broker), &message,
                                                   &(program_string_t){0}));
    program_option_string_free(&topic);
    LOG(INFO, TEXT(text));
}

int main(void) {
    sampan_library_api_own_election_t election;
    sampan_library_api_error_t error;
    MUST(wasi_keyvalue_store_open(TEXT("default"), &bucket, &(wasi_keyvalue_store_error_t){0}));
    MUST(sampan_library_api_static_election_join(TEXT("sample"), 15, &election, &error));
    meter = sampan_library_modbus_static_client_tcp(TEXT("localhost:1502"), 1000);
    MUST(sampan_library_mqtt_static_client_open(TEXT("localhost:1883"), TEXT("sample"), TEXT("/var/lib/outbox"),
                                                &(sampan_library_mqtt_list_setting_t){0}, &broker, &(program_string_t){0}));
    sampan_lifecycle_readiness_set_ready(true);
    while (!sampan_lifecycle_shutdown_requested()) {
        sampan_library_mqtt_event_t event;
        bool leads;
        if (sampan_library_mqtt_method_client_poll(sampan_library_mqtt_borrow_client(broker), 1000, &event)) {
            sampan_library_mqtt_event_free(&event);
        } else if (!sampan_library_api_method_election_poll(sampan_library_api_borrow_election(election), &leads, &error)) {
            LOG(WARN, &error.message);
            sampan_library_api_error_free(&error);
        } else if (leads) {
            publish_reading();
        }
    }
    MUST(sampan_library_api_static_election_resign(election, &error));
}
