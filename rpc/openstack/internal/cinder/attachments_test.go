package cinder

import (
	"encoding/json"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestFibreChannelConnectionMapsEachInitiatorToAllTargets(t *testing.T) {
	got, err := json.Marshal(connectionData(&pb.ConnectionData{
		VolumeId: "v1", AccessMode: "rw", TargetDiscovered: new(true), TargetLun: new(int32(300)),
		TargetWwn: []string{"t1", "t2"}, InitiatorWwn: []string{"i1", "i2"},
	}))
	const want = `{"access_mode":"rw","cacheable":false,"discard":false,"encrypted":false,"initiator_target_map":{"i1":["t1","t2"],"i2":["t1","t2"]},` +
		`"qos_specs":null,"target_discovered":true,"target_lun":300,"target_wwn":["t1","t2"],"volume_id":"v1"}`
	if err != nil || string(got) != want {
		t.Errorf("got %s, %v\nwant %s", got, err, want)
	}
}
