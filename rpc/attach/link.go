package attach

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn/drivers/disk"
	files "github.com/cairn-storage/cairn/drivers/record"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	linkPrefix = "/dev/disk/by-id/cairn-"
	rulesDir   = "/run/udev/rules.d"
	// udevSocket exists while udev runs.
	udevSocket = "/run/udev/control"
)

// StablePath returns the symbolic link that ConnectDisk creates for the device of a volume or
// snapshot. It is the same on all hosts, and after a restart.
func StablePath(id string) string { return linkPrefix + id }

// rulePath sorts before udev's rules for storage, which start at 60.
func rulePath(id string) string { return rulesDir + "/58-cairn-" + id + ".rules" }

// guestRule turns blkid off. Without its result, no rule activates LVM, RAID or btrfs.
const guestRule = `ENV{UDEV_DISABLE_PERSISTENT_STORAGE_RULES_FLAG}="1", ENV{DM_UDEV_DISABLE_OTHER_RULES_FLAG}="1", OPTIONS:="nowatch"` + "\n"

// GuestDir has a link to each disk of a guest and to its partitions, by which LVM's filter can reject
// them. The kernel's name does not tell them from the host's own NVMe disks.
const GuestDir = "/dev/disk/cairn-guest/"

// udevRule returns the rules for a disk. systemd mounts only links that udev knows, and udev removes
// the link if the device becomes another disk.
func udevRule(id string, isForGuest bool) string {
	rule := `ACTION=="remove", GOTO="end"
SUBSYSTEM!="block", GOTO="end"
KERNEL=="nbd*", ATTRS{backend}=="@", GOTO="match"
KERNEL=="loop*", ATTRS{loop/backing_file}=="*cairn-@-*", GOTO="match"
KERNEL=="nvme*", ATTRS{uuid}=="@", GOTO="match"
KERNEL!="sd*", GOTO="end"
IMPORT{builtin}="path_id"
ENV{ID_PATH}!="ip-*-iscsi-*@*", GOTO="end"
LABEL="match"
ENV{DEVTYPE}=="disk", SYMLINK+="disk/by-id/cairn-@"
ENV{DEVTYPE}=="partition", SYMLINK+="disk/by-id/cairn-@-part%n"
`
	if isForGuest {
		rule += guestRule + `SYMLINK+="` + strings.TrimPrefix(GuestDir, "/dev/") + `%k"` + "\n"
	}
	return strings.ReplaceAll(rule, "@", id) + `LABEL="end"` + "\n"
}

// prepareLink must run before the device is created, so that udev never probes a guest's disk. A
// disk stays a guest's until it is disconnected.
func prepareLink(ctx context.Context, id string, isForGuest bool) error {
	// The new device may get the name of one that has disappeared.
	if err := removeLinks(func(_, device string) bool { return isEmptyDevice(device) }); err != nil {
		return err
	}
	if _, err := os.Stat(udevSocket); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	rule := udevRule(id, isForGuest)
	old, err := files.ReadFile(rulePath(id))
	if string(old) == rule || strings.Contains(string(old), guestRule) {
		return nil
	}
	if err == nil {
		err = os.MkdirAll(rulesDir, 0o755)
	}
	if err == nil {
		err = files.WriteFile(rulePath(id), []byte(rule), 0o644)
	}
	if err == nil {
		if err = reloadRules(ctx); err != nil {
			err = errors.Join(err, removeFile(rulePath(id))) // The next attempt must reload, too.
		}
	}
	if err != nil {
		return fmt.Errorf("udev rule: %w", err)
	}
	return nil
}

// reloadRules repeats the request with growing timeouts. In systemd 257, a worker that starts
// meanwhile inherits the connection, and udevadm then waits in vain for its end.
func reloadRules(ctx context.Context) (err error) {
	for _, timeout := range []string{"4", "8", "16", "32"} {
		if _, err = tool.NewMachine().Run(ctx, tool.Cmd{Name: "udevadm", Args: []string{"control", "--timeout", timeout, "--reload"}}); err == nil || ctx.Err() != nil {
			break
		}
	}
	return err
}

// createLink does not wait for udev, which may be slow or missing.
func createLink(id, device string) error {
	link, target := StablePath(id), "../../"+filepath.Base(device)
	if err := removeLinks(func(other, to string) bool { return other != link && to == device }); err != nil {
		return err
	}
	if old, err := os.Readlink(link); err == nil && old == target {
		return nil
	}
	temporary := fmt.Sprintf("%s/.cairn-%s.%d", filepath.Dir(link), id, os.Getpid())
	err := errors.Join(os.MkdirAll(filepath.Dir(link), 0o755), removeFile(temporary))
	if err == nil {
		err = os.Symlink(target, temporary)
	}
	if err == nil {
		err = os.Rename(temporary, link)
	}
	if err != nil {
		return fmt.Errorf("stable path of %s: %w", device, err)
	}
	return nil
}

// removeLink removes the link and the udev rule of a disk.
func removeLink(id string) error {
	target, err := os.Readlink(StablePath(id))
	if errors.Is(err, fs.ErrNotExist) {
		return removeFile(rulePath(id))
	}
	err = errors.Join(err, removeFile(rulePath(id)), removeFile(StablePath(id)))
	awaitEmptyNBDDevice(target)
	// A device that is removed causes no event, and udev would still list the link for it.
	return errors.Join(err, notifyUdev(target, "change"))
}

// awaitEmptyNBDDevice waits briefly for the end of a disconnection. The kernel closes the relay's
// socket before it resets the size. If udev opens the device in between, the kernel scans it for
// partitions, and logs I/O errors. A device that is still open keeps its size.
func awaitEmptyNBDDevice(device string) {
	const timeout = 3 * time.Second
	for start := time.Now(); disk.IsNBDDevice(device) && !isEmptyDevice(device) && time.Since(start) < timeout; {
		time.Sleep(10 * time.Millisecond)
	}
}

// removeLinks removes the stable paths that match.
func removeLinks(matches func(link, device string) bool) error {
	links, err := filepath.Glob(StablePath("*"))
	for _, link := range links {
		target, readErr := os.Readlink(link)
		switch {
		case errors.Is(readErr, fs.ErrNotExist):
		case readErr != nil:
			err = errors.Join(err, readErr)
		case matches(link, "/dev/"+filepath.Base(target)):
			err = errors.Join(err, removeFile(link))
		}
	}
	return err
}

func sysfsDir(device string) string { return "/sys/class/block/" + filepath.Base(device) }

func isEmptyDevice(device string) bool {
	size, err := os.ReadFile(sysfsDir(device) + "/size")
	return errors.Is(err, fs.ErrNotExist) || string(size) == "0\n"
}

// notifyUdev makes udev apply its rules to a device, if both exist.
func notifyUdev(device, action string) error {
	_, err := os.Stat(udevSocket)
	if err == nil {
		err = os.WriteFile(sysfsDir(device)+"/uevent", []byte(action), 0)
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENODEV) {
		return nil
	}
	return err
}

func removeFile(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
