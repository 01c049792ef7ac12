package kernelhost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
)

const (
	pollInterval = 100 * time.Millisecond
	// recoveryWait is how long a disconnection waits for a usable path, to flush the disk.
	recoveryWait = 30 * time.Second
)

// Disk is a volume on this machine, which need not be connected. It is not safe for concurrent use.
type Disk struct {
	volume cairn.ShareID
	class  string // the directory of all subsystems in sysfs
	dir    string // that of the volume's when it was last seen, which spares a monitor the search
}

// NewDisk returns the disk of a volume.
func NewDisk(volume cairn.ShareID) *Disk {
	return &Disk{volume: volume, class: "/sys/class/nvme-subsystem"}
}

// list returns the entries of the volume's subsystem: its controllers, and its block device.
func (d *Disk) list() (controllers []string, device string, err error) {
	if err := d.locate(); err != nil || d.dir == "" {
		return nil, "", err
	}
	entries, err := os.ReadDir(d.dir)
	if isGone(err) {
		return nil, "", nil
	}
	for _, entry := range entries {
		switch numbers, ok := strings.CutPrefix(entry.Name(), "nvme"); {
		case ok && strings.Contains(numbers, "n"):
			device = "/dev/" + entry.Name()
		case ok:
			controllers = append(controllers, filepath.Join(d.dir, entry.Name()))
		}
	}
	return controllers, device, err
}

func (d *Disk) locate() error {
	if d.dir != "" {
		if nqn, err := readOptional(d.dir, "subsysnqn"); err != nil || d.hasSubsystem(nqn) {
			return err
		}
	}
	d.dir = ""
	dirs, err := filepath.Glob(d.class + "/*")
	for _, dir := range dirs {
		if nqn, err := readOptional(dir, "subsysnqn"); err != nil {
			return err
		} else if d.hasSubsystem(nqn) {
			d.dir = dir
			break
		}
	}
	return err
}

func (d *Disk) hasSubsystem(nqn string) bool {
	volume, _ := cairn.ParseSubsystemNQN(nqn)
	return volume == d.volume
}

// Device returns the block device, or "". The kernel creates it when a path first becomes usable.
func (d *Disk) Device() (string, error) {
	_, device, err := d.list()
	return device, err
}

// IsDevice reports whether a block device is one of the kernel's NVMe driver.
func IsDevice(device string) bool { return strings.HasPrefix(device, "/dev/nvme") }

// Paths returns the disk's paths.
func (d *Disk) Paths() (paths []Path, _ error) {
	controllers, _, err := d.list()
	for _, dir := range controllers {
		p, err := readPath(dir)
		if err != nil {
			return nil, err
		}
		paths = append(paths, p)
	}
	return paths, err
}

// HasUsable reports whether one of the paths executes requests.
func HasUsable(paths []Path) bool {
	return slices.ContainsFunc(paths, func(p Path) bool { return p.IsUsable })
}

// Compare returns the portals that have no path, and the disconnected paths that have no portal.
func Compare(paths []Path, portals []string) (missing []netip.AddrPort, obsolete []Path, _ error) {
	obsolete = slices.DeleteFunc(slices.Clone(paths), func(p Path) bool { return p.IsLive })
	for _, text := range portals {
		portal, err := netip.ParseAddrPort(text)
		if err != nil {
			return nil, nil, fmt.Errorf("portal %.60q: %w", text, err)
		}
		hasPortal := func(p Path) bool { return p.Portal == portal }
		if obsolete = slices.DeleteFunc(obsolete, hasPortal); !slices.ContainsFunc(paths, hasPortal) {
			missing = append(missing, portal)
		}
	}
	return missing, obsolete, nil
}

// Connect adds the missing paths, and returns the device. Only the first portal, whose node serves
// the volume, must be reachable, and only for a new device. A failure leaves no paths without one.
func (d *Disk) Connect(ctx context.Context, login Login, portals []string) (device string, err error) {
	if err := Load(ctx); err != nil {
		return "", err
	}
	if err = d.addPaths(ctx, login, portals); err == nil {
		device, err = d.awaitDevice(ctx)
	}
	if err == nil {
		return device, nil
	}
	if device, findErr := d.Device(); findErr != nil || device != "" {
		return device, findErr
	}
	return "", errors.Join(err, d.removePaths(context.WithoutCancel(ctx)))
}

func (d *Disk) addPaths(ctx context.Context, login Login, portals []string) error {
	paths, err := d.Paths()
	if err != nil {
		return err
	}
	missing, _, err := Compare(paths, portals)
	for i, portal := range missing {
		// The disk's monitor tries the others again, and reports their errors.
		if err := d.AddPath(ctx, login, portal); err != nil && i == 0 && len(paths) == 0 {
			return err
		}
	}
	return err
}

func (d *Disk) awaitDevice(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
	defer cancel()
	for {
		device, err := d.Device()
		if device != "" {
			_, err = os.Stat(device) // The node appears after the directory in sysfs.
		}
		if err != nil && !isGone(err) || err == nil && device != "" {
			return device, err
		}
		if err := pause(ctx); err != nil {
			return "", fmt.Errorf("volume %s: is connected, but none of those nodes serves it; see: cairn why volume/%[1]s: %w", d.volume, cairn.ErrTimeout)
		}
	}
}

// Flush writes the device's cache. It returns cairn.ErrInUse while the device is mounted, and gives
// up without an error if the cluster stays unreachable, as for iSCSI.
func (d *Disk) Flush(ctx context.Context) error {
	device, err := d.Device()
	if err != nil || device == "" {
		return err
	}
	if err := checkUnused(device); err != nil {
		return err
	}
	// The flush does not open the device exclusively, so that a removal can end it.
	result := make(chan error, 1)
	go func() { result <- syncDevice(device) }()
	for usableAt := time.Now(); time.Since(usableAt) < recoveryWait; {
		select {
		case err := <-result:
			if device, findErr := d.Device(); findErr != nil || device == "" { // It has been revoked.
				return findErr
			}
			return err
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return fmt.Errorf("%s: flush: the cluster does not respond: %w: %w", device, cairn.ErrTimeout, ctx.Err())
		}
		if paths, err := d.Paths(); err != nil {
			return err
		} else if HasUsable(paths) {
			usableAt = time.Now()
		}
	}
	return nil
}

func syncDevice(device string) error {
	file, err := os.Open(device)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

func checkUnused(device string) error {
	if err := disk.CheckUnused(device); !isGone(err) {
		return err
	}
	return nil
}

// Remove removes the disk without a flush, and ends its monitor. It returns cairn.ErrInUse while
// the device is mounted.
func (d *Disk) Remove(ctx context.Context) error {
	device, err := d.Device()
	if device != "" {
		err = checkUnused(device)
	}
	if err != nil {
		return err
	}
	if err := d.removePaths(ctx); err != nil {
		return err
	}
	if err := d.release(ctx); err != nil {
		return err
	}
	return d.removePaths(ctx) // The monitor may have been adding one.
}

// Abort removes the disk even if it is in use, which fails its requests.
func (d *Disk) Abort(ctx context.Context) error {
	return cmp.Or(d.removePaths(ctx), d.removeRecord())
}

// removePaths works concurrently, because the deletion of a path can wait for a request, which in
// turn waits while the disk has another path.
func (d *Disk) removePaths(ctx context.Context) error {
	paths, err := d.Paths()
	failures := make([]error, len(paths))
	var removals sync.WaitGroup
	for i, p := range paths {
		removals.Go(func() { failures[i] = p.Remove(ctx) })
	}
	removals.Wait()
	if err := cmp.Or(append(failures, err)...); err != nil {
		return fmt.Errorf("volume %s: removal of its NVMe paths: %w", d.volume, err)
	}
	return nil
}

// Activity reports whether requests may be waiting, and returns a text that changes with each
// transfer. It reads the counters of the paths, because the device has none in Linux 6.1, and
// counts sectors, because a request that is handed to another path counts as completed.
func (d *Disk) Activity() (isWaiting bool, transferred string, _ error) {
	paths, err := d.Paths()
	isWaiting = len(paths) > 0 && !HasUsable(paths)
	for _, p := range paths {
		if p.namespace == "" {
			continue
		}
		stat, statErr := readOptional(p.namespace, "stat")
		err = cmp.Or(err, statErr)
		const read, written, inFlight, discarded = 2, 6, 8, 13 // See Documentation/block/stat.rst.
		if f := strings.Fields(stat); len(f) > discarded {
			isWaiting = isWaiting || f[inFlight] != "0"
			transferred += fmt.Sprintln(f[read], f[written], f[discarded])
		}
	}
	return isWaiting, transferred, err
}

func pause(ctx context.Context) error {
	select {
	case <-time.After(pollInterval):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
