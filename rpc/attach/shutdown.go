package attach

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/connector"
)

const (
	// stallTimeout is how long a shutdown waits for a disk whose requests get no reply. Nodes that
	// reboot at the same time usually return within it.
	stallTimeout = 3 * time.Minute
	// recheckInterval is how often a stalled disk checks whether the machine is shutting down.
	recheckInterval = 5 * time.Second
	// usersTimeout is how long Stop waits for other units, and busyTimeout for other processes.
	usersTimeout = 5 * time.Minute
	busyTimeout  = 10 * time.Second
)

// Stop releases a disk while the machine shuts down. It unmounts the disk's file systems, because
// systemd unmounts those without _netdev only after it has stopped the network. If the disk's
// Service no longer runs, Stop only fails the requests that wait for it.
func Stop(ctx context.Context, id string, isServiceRunning bool) error {
	device, err := Find(id)
	if err != nil || device == "" || !isShuttingDown(ctx) {
		return err
	}
	if isServiceRunning {
		// Each step is worth trying after an error in the previous one.
		err = errors.Join(waitForOtherUnits(ctx), unmountAll(ctx, device), flush(device))
	}
	return errors.Join(err, abort(ctx, id))
}

func isShuttingDown(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	_, err := systemctl(ctx, "is-system-running")
	exit, ok := errors.AsType[*tool.ExitError](err)
	return ok && strings.TrimSpace(string(exit.Stdout)) == "stopping"
}

// waitForOtherUnits waits until everything has stopped that can stop before the disks. No list of
// units could name all that use a disk.
func waitForOtherUnits(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, usersTimeout)
	defer cancel()
	// One observation could fall between the end of a job and the start of the next.
	for wasIdle := false; ; {
		jobs, err := systemctl(ctx, "list-jobs", "--no-legend", "--full")
		isIdle := err == nil && !hasOtherStopJobs(jobs)
		if isIdle && wasIdle {
			return nil
		}
		if wasIdle = isIdle; sleep(ctx, time.Second) != nil {
			return errors.Join(fmt.Errorf("other units: are still stopping: %w", cairn.ErrTimeout), err)
		}
	}
}

// hasOtherStopJobs parses the columns JOB, UNIT, TYPE and STATE.
func hasOtherStopJobs(jobs string) bool {
	for line := range strings.Lines(jobs) {
		job := strings.Fields(line)
		if len(job) == 4 && job[2] == "stop" && job[3] == "running" && !strings.HasPrefix(job[1], unitPrefix) && !strings.HasSuffix(job[1], ".device") {
			return true
		}
	}
	return false
}

// listStack returns the numbers of a device, its partitions, and all devices that are built on them.
func listStack(device string) (numbers []string) {
	dir := sysfsDir(device)
	if number, err := os.ReadFile(dir + "/dev"); err == nil { // Otherwise the device has been removed.
		numbers = append(numbers, strings.TrimSpace(string(number)))
	}
	// Glob fails only for a malformed pattern.
	partitions, _ := filepath.Glob(dir + "/" + filepath.Base(device) + "*")
	holders, _ := filepath.Glob(dir + "/holders/*")
	for _, upper := range append(partitions, holders...) {
		numbers = append(numbers, listStack(upper)...)
	}
	return numbers
}

// listMounts returns the mount points of a device's stack and those below them, the newest first.
func listMounts(device string) (points []string, err error) {
	mounts, err := mountinfo.GetMounts(nil)
	stack, affected := listStack(device), map[int]bool{}
	for _, mount := range mounts {
		number := fmt.Sprintf("%d:%d", mount.Major, mount.Minor)
		if stat := (unix.Stat_t{}); mount.FSType == "btrfs" && unix.Stat(mount.Source, &stat) == nil {
			number = fmt.Sprintf("%d:%d", unix.Major(stat.Rdev), unix.Minor(stat.Rdev))
		}
		if affected[mount.Parent] || slices.Contains(stack, number) {
			affected[mount.ID] = true
			points = append(points, mount.Mountpoint)
		}
	}
	slices.Reverse(points)
	return points, err
}

func unmountAll(ctx context.Context, device string) error {
	for deadline := time.Now().Add(busyTimeout); ; {
		points, err := listMounts(device)
		if err != nil || len(points) == 0 {
			return err
		}
		isLate := time.Now().After(deadline)
		for _, point := range points {
			if unmountErr := unix.Unmount(point, 0); unmountErr != nil && isLate {
				err = errors.Join(err, fmt.Errorf("%s: unmount: %w", point, unmountErr), syncFileSystem(point))
			}
		}
		if isLate || sleep(ctx, unitPollInterval) != nil {
			return err
		}
	}
}

func syncFileSystem(point string) error {
	dir, err := os.Open(point)
	if err != nil {
		return err
	}
	return errors.Join(unix.Syncfs(int(dir.Fd())), dir.Close())
}

// flush works while the device is in use, unlike disk.Settle.
func flush(device string) error {
	file, err := os.Open(device)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

// abort removes the device of a volume even if it is in use. Its requests fail.
func abort(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	device, err := disk.Find(id)
	if device != "" {
		return disk.Remove(ctx, device)
	}
	for _, c := range connector.All() {
		if !c.IsRelayed {
			err = errors.Join(err, c.Initiator.Abort(ctx, cairn.ShareID(id)))
		}
	}
	return err
}

// activity is the state of a device's requests.
type activity struct {
	isWaiting bool
	completed string // changes with each completed request
}

// readActivity returns the zero value if the device does not exist.
func readActivity(link string) activity {
	device, _ := os.Readlink(link)
	stat, _ := os.ReadFile(sysfsDir(device) + "/stat")
	state, _ := os.ReadFile(sysfsDir(device) + "/device/state")
	// See the kernel's Documentation/block/stat.rst.
	const reads, writes, inFlight, discards, flushes = 0, 4, 8, 11, 15
	f := strings.Fields(string(stat))
	if len(f) <= flushes {
		return activity{}
	}
	// A SCSI device does not start requests while it is blocked.
	return activity{f[inFlight] != "0" || string(state) == "blocked\n", strings.Join([]string{f[reads], f[writes], f[discards], f[flushes]}, " ")}
}

// stallDetector notices that a device has completed no request for stallTimeout.
type stallDetector struct {
	last activity
	due  time.Time
}

// observe returns true once per recheckInterval while the device is stalled.
func (d *stallDetector) observe(current activity, now time.Time) bool {
	if !current.isWaiting || current != d.last {
		d.last, d.due = current, now.Add(stallTimeout)
	}
	if now.Before(d.due) {
		return false
	}
	d.due = now.Add(recheckInterval)
	return true
}
