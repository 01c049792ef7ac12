package samba_test

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func TestDelayedStartServesRecordedExports(t *testing.T) {
	requireSamba(t)
	rule, password := userRule(t, "alice", cairn.AccessRW)
	e, _ := newExporter(t, allowAllGuard{})
	start, s := e.DelayStart(), &testShare{T: t, e: e, password: password}
	s.at = s.mustExport(drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "0198c000-0000-7000-8000-0000000000a1"}, Share: "0198c000-0000-7000-8000-0000000000b1",
		Root: t.TempDir(), Epoch: 1, Rules: []cairn.AccessRule{rule},
	})[0]
	if list, err := e.Exports(t.Context()); err != nil || e.PID() != 0 || len(list) != 1 || list[0].Rules == nil {
		t.Fatalf("process %d, exports %v, error %v; want no process, and an export with rules", e.PID(), list, err)
	}
	start(t.Context())
	if out := s.runSMBClient("mkdir restored; ls"); !strings.Contains(out, "restored") || strings.Contains(out, "NT_STATUS") {
		t.Errorf("after the start: %s", out)
	}
}
