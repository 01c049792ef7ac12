package pooldir

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// CheckWritable sets info.ReadOnly if the pool's file system rejects writes, as it does after disk
// errors. It tests this by opening the pool's marker file for writing, without writing. The mount
// flags are unreliable: newer kernels leave them unchanged when ext4 turns read-only by itself.
func CheckWritable(pool string, info *drivers.Info) {
	file, err := os.OpenFile(filepath.Join(pool, PoolFile), os.O_WRONLY, 0)
	if err == nil {
		_ = file.Close() // Nothing was written, so a close error does not matter.
	}
	if errors.Is(err, syscall.EROFS) {
		info.ReadOnly = true
		info.Notes = append(info.Notes, cairn.WarningPrefix+"the file system is read-only, so all writes fail; see the kernel's log, repair it and mount it again")
	}
}
