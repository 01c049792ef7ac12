package newpool

import (
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func TestOnlyBlankDevicesAreAccepted(t *testing.T) {
	c := Checker{Runner: tool.NewMachine(), LocalDisks: localDisks}
	blank, formatted := disktest.Device(t, t.TempDir(), 16<<20), disktest.Formatted(t, "ext4")
	expect(t, c.checkBlank(t.Context(), blank, 0), "")
	expect(t, c.checkBlank(t.Context(), blank, 32<<20), "is smaller")
	expect(t, Checker{Runner: transcript{}, LocalDisks: localDisks}.checkBlank(t.Context(), blank, 0), "cannot search it")
	expect(t, c.checkBlank(t.Context(), t.TempDir(), 0), "block device")
	expect(t, c.checkBlank(t.Context(), formatted, 0), "has a signature (ext4)")
	disktest.Mount(t, formatted)
	expect(t, c.checkBlank(t.Context(), formatted, 0), "is mounted")
}
