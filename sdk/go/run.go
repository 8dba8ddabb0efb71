// The elected replica reads a meter every second and publishes the reading.
package export_wasi_cli_run

import (
	"fmt"

	bindings "go.bytecodealliance.org/pkg/wit/runtime"
	types "go.bytecodealliance.org/pkg/wit/types"

	api "wit_component/sampan_library_api"
	modbus "wit_component/sampan_library_modbus"
	mqtt "wit_component/sampan_library_mqtt"
	readiness "wit_component/sampan_lifecycle_readiness"
	shutdown "wit_component/sampan_lifecycle_shutdown"
	config "wit_component/wasi_config_store"
	atomics "wit_component/wasi_keyvalue_atomics"
	store "wit_component/wasi_keyvalue_store"
	logging "wit_component/wasi_logging_logging"
)

// Run is the program's entry point.
func Run() types.Result[types.Unit, types.Unit] {
	bucket := store.Open("default").Ok()
	election := api.ElectionJoin("sample", 15).Ok()
	meter := modbus.ClientTcp("localhost:1502", 1000)
	broker := mqtt.ClientOpen("localhost:1883", "sample", "/var/lib/outbox", nil).Ok()
	readiness.SetReady(true)
	for !shutdown.Requested() {
		// Lets the garbage collector free the results of earlier calls.
		bindings.Unpin()
		if polled := election.Poll(); polled.IsErr() {
			logging.Log(logging.Level_Warn, "sample", polled.Err().Message)
		}
		if broker.Poll(1000).IsSome() || !election.IsLeader() {
			continue
		}
		words := meter.ReadInputRegisters(1, 0, 2)
		if words.IsErr() {
			logging.Log(logging.Level_Warn, "sample", fmt.Sprint(words.Err()))
			continue
		}
		energy := uint32(words.Ok()[0])<<16 | uint32(words.Ok()[1])
		text := fmt.Sprintf("reading %d: %d Wh", atomics.Increment(bucket, "readings", 1).Ok(), energy)
		topic := config.Get("topic").Ok().SomeOr("energy")
		broker.Publish(mqtt.Message{Topic: topic, Payload: []byte(text), Qos: mqtt.Qos_AtLeastOnce}).Ok()
		logging.Log(logging.Level_Info, "sample", text)
	}
	api.ElectionResign(election)
	return types.Ok[types.Unit, types.Unit](types.Unit{})
}
