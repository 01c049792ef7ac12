package newpool

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func TestNativeFormattedDiskIsRecognized(t *testing.T) {
	foreign, run := disktest.Mount(t, disktest.Formatted(t, "btrfs")), tool.NewMachine()
	if id, err := FormattedUUID(t.Context(), run, foreign); id != "" || err != nil {
		t.Errorf("a disk of the operator: got %q, %v", id, err)
	}
	device := disktest.Device(t, t.TempDir(), 200<<20)
	want, err := Format(t.Context(), run, device)
	if err != nil {
		t.Fatal(err)
	}
	if found, err := findDevice(t.Context(), run, want); found != device || err != nil {
		t.Errorf("found %q, %v; want %s", found, err, device)
	}
	clone := disktest.Device(t, t.TempDir(), 200<<20)
	disktest.Run(t, "dd", "if="+device, "of="+clone, "bs=1M", "count=1", "conv=fsync")
	if _, err := findDevice(t.Context(), run, want); err == nil || !strings.Contains(err.Error(), "copies of one disk") {
		t.Errorf("a disk with a copy: got %v", err)
	}
	if id, err := FormattedUUID(t.Context(), run, disktest.Mount(t, device)); id != want || err != nil {
		t.Errorf("got %q, %v; want %q", id, err, want)
	}
}
