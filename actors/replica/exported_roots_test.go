package replica

import (
	"maps"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func TestExportedRootsSkipSnapshotsAndOtherProtocols(t *testing.T) {
	smb, nbd := &exportTable{}, &exportTable{}
	for table, specs := range map[*exportTable][]drivers.ExportSpec{
		smb: {
			{ID: drivers.ExportID{Replica: "a"}, Root: "/a"},
			{ID: drivers.ExportID{Replica: "a", Snapshot: "s"}, Root: "/a@s"},
			{ID: drivers.ExportID{Replica: "standby", Snapshot: "s"}, Root: "/standby@s"},
		},
		nbd: {{ID: drivers.ExportID{Replica: "b"}, Root: "/b"}},
	} {
		for _, spec := range specs {
			table.setEntry(spec.ID, &spec)
		}
	}
	a := &Actor{}
	a.tables.Store(&map[cairn.Protocol]*exportTable{cairn.ProtocolSMB: smb, cairn.ProtocolNBD: nbd})
	if got := a.ExportedRoots(cairn.ProtocolSMB, cairn.ProtocolISCSI); !maps.Equal(got, map[cairn.ReplicaID]string{"a": "/a"}) {
		t.Errorf("%v, want only replica a", got)
	}
}
