package tgt

import (
	"fmt"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/iscsi/iscsitest"
)

// TestNativeLibiscsiSuite checks that libiscsi's tests fail no more often on a volume than on a
// bare tgtd disk.
func TestNativeLibiscsiSuite(t *testing.T) {
	requirePrograms(t, "tgtd", "iscsi-test-cu")
	spec := newVolumeSpec(t)
	second := drivertest.VolumeRule("web2", cairn.AccessRW) // the suite logs in as two hosts
	spec.Rules = append(spec.Rules, second)
	e, _ := newExporter(t, allowAllGuard{})
	at, err := e.Export(t.Context(), spec)
	if err != nil {
		t.Fatal(err)
	}
	iscsitest.CompareWithBareDisk(t, at[0], createBareDisk(t, spec.Rules[0].Initiator, second.Initiator), spec.Rules[0], second)
}

// createBareDisk creates a thin-provisioned disk with otherwise default tgtd settings, and returns
// its URL.
func createBareDisk(t *testing.T, initiators ...string) string {
	t.Helper()
	s, at := newServer(t)
	spec := newVolumeSpec(t)
	cfg := iscsi.TargetConfig{Target: iscsi.Target{Name: "iqn.2020-01.org.example:bare"}, Root: spec.Root, Size: spec.Size, Disk: iscsi.DiskOf(spec)}
	if err := s.Open(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	d, err := s.waitForDaemon(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	bare := request{Target: 1000}
	for _, step := range []struct {
		mode mode
		op   op
		text string
	}{
		{modeTarget, opNew, "targetname=iqn.2020-01.org.example:other"}, {modeDevice, opNew, "path=" + spec.Root}, {modeDevice, opUpdate, "thin_provisioning=1"},
		{modeTarget, opBind, "initiator-name=" + initiators[0]}, {modeTarget, opBind, "initiator-name=" + initiators[1]},
	} {
		bare.Mode, bare.Op, bare.LUN = step.mode, step.op, 1
		if _, err := d.control.call(t.Context(), bare, step.text); err != nil {
			t.Fatal(err)
		}
	}
	return fmt.Sprintf("iscsi://%s/iqn.2020-01.org.example:other/1", at)
}
