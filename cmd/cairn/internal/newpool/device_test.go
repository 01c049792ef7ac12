package newpool

import (
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func TestOnlyBlankDevicesAreAccepted(t *testing.T) {
	machine := tool.NewMachine()
	blank, formatted := disktest.Device(t, t.TempDir(), 16<<20), disktest.Formatted(t, "ext4")
	expect(t, checkBlank(t.Context(), machine, blank), "")
	expect(t, checkBlank(t.Context(), transcript{}, blank), "cannot search it")
	expect(t, checkBlank(t.Context(), machine, t.TempDir()), "block device")
	expect(t, checkBlank(t.Context(), machine, formatted), "has a signature (ext4)")
	disktest.Mount(t, formatted)
	expect(t, checkBlank(t.Context(), machine, formatted), "is mounted")
}
