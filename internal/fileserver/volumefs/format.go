package volumefs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/localdisk"
	"github.com/cairn-storage/cairn/internal/xfs"
)

// prototype lists the directories of a new file system, in the format of mkfs.xfs -p.
const prototype = `-
0 0
d--700 0 0
` + dataDir + ` d--755 0 0
$
` + recoveryDir + ` d--700 0 0
new d--700 0 0
$
$
$
`

// formatIfBlank creates the file system of a new share, unless the volume's first block has data.
// That block is written last, so an interrupted attempt leaves the volume blank.
func (m *Mounter) formatIfBlank(ctx context.Context, v volume) error {
	first := make([]byte, blockSize)
	if err := v.device.Read(ctx, first, 0); err != nil {
		return err
	}
	if !isZero(first) {
		return nil
	}
	device := &deferredSuperblock{Device: v.device, first: first}
	loop, err := m.loops.Connect(device, localdisk.ReadWrite, 0, v.mayServe, v.logger)
	if err != nil {
		return fmt.Errorf("%w: %w", drivers.ErrNodeUnfit, err)
	}
	stop := context.AfterFunc(ctx, loop.Fail)
	defer stop()
	if err := errors.Join(m.runMkfs(ctx, loop.Path(), v.uuid.String(), v.device.Size()), loop.Close()); err != nil {
		return err
	}
	return device.commit(ctx)
}

func (m *Mounter) runMkfs(ctx context.Context, device, uuid string, size int64) error {
	run := tool.NewMachine()
	compatible, err := xfs.CompatibleOptions(ctx, run)
	if err != nil {
		return err
	}
	file, err := os.CreateTemp(m.config.Dir, "prototype-")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	_, err = file.WriteString(prototype)
	if err = errors.Join(err, file.Close()); err != nil {
		return err
	}
	// The log has a fixed size, because each failover and each mount of a snapshot replays it.
	options := []string{"-q", "-f", "-K", "-m", "uuid=" + uuid, "-l", "size=64m", "-p", file.Name()}
	_, err = run.Run(ctx, tool.Cmd{Name: "mkfs.xfs", Args: slices.Concat(options, compatible, layoutOptions(size, len(compatible) > 0), []string{device})})
	return err
}

// layoutOptions gives a small file system the allocation groups of cairn.MinFormattedSize. mkfs.xfs
// makes none larger than the device, so enlargeOnlyGroup completes that. Since 5.19 it needs
// permission for a single group.
func layoutOptions(size int64, needsPermission bool) []string {
	if size >= cairn.MinFormattedSize {
		return nil
	}
	options := []string{"-l", "agnum=0", "-d", fmt.Sprint("agsize=", groupSize)}
	if size <= groupSize {
		options = []string{"-d", "agcount=1"}
	}
	if needsPermission {
		options = append(options, "--unsupported")
	}
	return options
}

func isZero(data []byte) bool { return bytes.Count(data, []byte{0}) == len(data) }

// deferredSuperblock keeps a device's first block in memory until commit.
type deferredSuperblock struct {
	block.Device
	mu    sync.Mutex
	first []byte
}

func (d *deferredSuperblock) Read(ctx context.Context, p []byte, offset int64) error {
	err := d.Device.Read(ctx, p, offset)
	if offset == 0 {
		d.mu.Lock()
		defer d.mu.Unlock()
		copy(p, d.first)
	}
	return err
}

func (d *deferredSuperblock) Write(ctx context.Context, p []byte, offset int64) error {
	if offset == 0 {
		d.mu.Lock()
		copy(d.first, p)
		d.mu.Unlock()
		p, offset = p[blockSize:], blockSize
	}
	return d.Device.Write(ctx, p, offset)
}

func (d *deferredSuperblock) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	if r.Start == 0 {
		d.mu.Lock()
		clear(d.first)
		d.mu.Unlock()
	}
	return d.Device.Zero(ctx, r, mayPunch)
}

// commit writes the first block once all others are durable.
func (d *deferredSuperblock) commit(ctx context.Context) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !bytes.HasPrefix(d.first, []byte(superblockMagic)) {
		return fmt.Errorf("mkfs.xfs has written no superblock: %w", cairn.ErrCorrupt)
	}
	enlargeOnlyGroup(d.first)
	if err := d.Device.Flush(ctx); err != nil {
		return err
	}
	if err := d.Device.Write(ctx, d.first, 0); err != nil {
		return err
	}
	return d.Device.Flush(ctx)
}
