package server

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestConnectionInfoUsesCinderNames checks that connection details have the field names of Cinder,
// which os-brick expects.
func TestConnectionInfoUsesCinderNames(t *testing.T) {
	const secret = "q2i22qsfjp2jthfmhuzyajxtbsvlitkn"
	chap := cairn.AttachmentCHAP("a1", secret)
	overISCSI := []cairn.ExportLocation{
		{URL: "iscsi://10.0.0.1:3260/iqn.x:v1/1", Preferred: true}, {URL: "iscsi://[fd00::1]:3260/iqn.x:v1/1"},
		{URL: "iscsi://10.0.0.1:3260/iqn.x:v1.ro/1", ReadOnly: true},
	}
	for _, c := range []struct {
		name  string
		level cairn.AccessLevel
		at    []cairn.ExportLocation
		url   string
		want  string
	}{
		{"nbd", cairn.AccessRO, []cairn.ExportLocation{{URL: "nbds://10.0.0.1:10809/v1", Preferred: true}}, "nbds://10.0.0.1:10809/v1/" + secret, `{
			"driver_volume_type": "nbd", "data": {"volume_id": "v1", "access_mode": "ro", "discard": true, "target_portal": "10.0.0.1:10809",
			"target_portals": ["10.0.0.1:10809"], "export_name": "v1/` + secret + `", "tls": true}}`},
		{"iscsi", cairn.AccessRW, overISCSI, "iscsi://a1%" + chap.Password + "@10.0.0.1:3260/iqn.x:v1/1", `{
			"driver_volume_type": "iscsi", "data": {"volume_id": "v1", "access_mode": "rw", "discard": true, "target_discovered": false,
			"target_portal": "10.0.0.1:3260", "target_iqn": "iqn.x:v1", "target_lun": 1,
			"target_portals": ["10.0.0.1:3260", "[fd00::1]:3260"], "target_iqns": ["iqn.x:v1", "iqn.x:v1"], "target_luns": [1, 1],
			"auth_method": "CHAP", "auth_username": "a1", "auth_password": "` + chap.Password + `",
			"target_auth_username": "target-a1", "target_auth_password": "` + chap.TargetPassword + `"}}`},
		{"iscsi, read-only", cairn.AccessRO, overISCSI, "iscsi://a1%" + chap.Password + "@10.0.0.1:3260/iqn.x:v1.ro/1", `{
			"driver_volume_type": "iscsi", "data": {"volume_id": "v1", "access_mode": "ro", "discard": true, "target_discovered": false,
			"target_portal": "10.0.0.1:3260", "target_iqn": "iqn.x:v1.ro", "target_lun": 1,
			"target_portals": ["10.0.0.1:3260"], "target_iqns": ["iqn.x:v1.ro"], "target_luns": [1],
			"auth_method": "CHAP", "auth_username": "a1", "auth_password": "` + chap.Password + `",
			"target_auth_username": "target-a1", "target_auth_password": "` + chap.TargetPassword + `"}}`},
		{"fc", cairn.AccessRW, []cairn.ExportLocation{{URL: "fc://2000000000000001", Preferred: true}, {URL: "fc://2000000000000002"}}, "fc://2000000000000001/300", `{
			"driver_volume_type": "fibre_channel", "data": {"volume_id": "v1", "access_mode": "rw", "discard": true, "target_discovered": true,
			"target_wwn": ["2000000000000001", "2000000000000002"], "target_lun": 300, "initiator_wwn": ["2100000000000a01", "2100000000000b01"]}}`},
	} {
		t.Run(c.name, func(t *testing.T) {
			active := &cairn.Replica{Have: cairn.ReplicaHave{Locations: c.at}}
			to := newConnection(&cairn.AccessRule{ID: "a1", Share: "v1", Level: c.level, Initiator: "2100000000000a01,2100000000000b01", LUN: 300}, secret, active)
			protocol, _, _ := strings.Cut(c.name, ",")
			urls, connection, err := to.render(cairn.Protocol(protocol))
			if err != nil {
				t.Fatal(err)
			}
			if urls[0] != c.url {
				t.Errorf("URL %s, want %s", urls[0], c.url)
			}
			text, err := protojson.Marshal(connection)
			if err != nil {
				t.Fatal(err)
			}
			var got, want any
			if err := json.Unmarshal(text, &got); err != nil {
				t.Fatal(err)
			}
			if err := json.Unmarshal([]byte(c.want), &want); err != nil {
				t.Fatal(err)
			}
			if !reflect.DeepEqual(got, want) {
				t.Errorf("got  %v\nwant %v", got, want)
			}
		})
	}
	if newConnection(&cairn.AccessRule{}, secret, &cairn.Replica{}) != nil {
		t.Error("got a connection for a volume that is not exported")
	}
}

func TestOnlyBlockProtocolsHaveConnections(t *testing.T) {
	active := &cairn.Replica{Have: cairn.ReplicaHave{Locations: []cairn.ExportLocation{{URL: "any://10.0.0.1:1/v1"}}}}
	to := newConnection(&cairn.AccessRule{ID: "a1", Share: "v1"}, "secret", active)
	for _, protocol := range cairn.Protocols(cairn.FormatBlock) {
		if _, got, err := to.render(protocol); err != nil || got.GetDriverVolumeType() == "" {
			t.Errorf("render(%q) = %v, %v", protocol, got, err)
		}
	}
	for _, protocol := range []cairn.Protocol{"", "aoe", cairn.ProtocolNFS} {
		if _, got, err := to.render(protocol); !errors.Is(err, cairn.ErrNotSupported) {
			t.Errorf("render(%q) = %v, %v; want an error", protocol, got, err)
		}
	}
}

func TestUnservedVolumeErrorNamesRequestedProtocol(t *testing.T) {
	c := newTestCluster(t, 1)
	for protocol, want := range map[string]string{"": "nbd", "iscsi": "iscsi", "aoe": `protocol "aoe": want nbd`} {
		_, err := c.adminClient().Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "db", Size: gib, Format: "block", Protocol: protocol})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("protocol %q: got %v, want %q", protocol, err, want)
		}
	}
}
