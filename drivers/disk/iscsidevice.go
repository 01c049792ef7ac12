package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// recoveryWait is how long a disconnection waits for a session that has lost its target.
const recoveryWait = 30 * time.Second

// ISCSIDevice is a disk of one iSCSI session. A later session may reuse its name, but not its
// directories. The methods return cairn.ErrNotFound after the session has ended.
type ISCSIDevice struct {
	name          string
	scsi, session string // directories in sysfs
}

// FindISCSIDevice returns the disk at a path that Session has returned.
func FindISCSIDevice(path string) (ISCSIDevice, error) {
	d := ISCSIDevice{name: path}
	var err error
	// The link ends in session7/target2:0:0/2:0:0:1.
	d.scsi, err = filepath.EvalSymlinks(filepath.Join("/sys/block", filepath.Base(path), "device"))
	d.session = filepath.Join("/sys/class/iscsi_session", filepath.Base(filepath.Dir(filepath.Dir(d.scsi))))
	return d, d.wrap(err)
}

func (d ISCSIDevice) wrap(err error) error {
	switch {
	case err == nil:
		return nil
	case isSessionGone(err):
		return fmt.Errorf("%s: its iSCSI session has ended: %w", d.name, cairn.ErrNotFound)
	}
	return fmt.Errorf("%s: %w", d.name, err)
}

func (d ISCSIDevice) read(dir, attribute string) (string, error) {
	text, err := os.ReadFile(filepath.Join(dir, attribute))
	return strings.TrimSpace(string(text)), d.wrap(err)
}

func (d ISCSIDevice) write(dir, attribute, value string) error {
	file, err := os.OpenFile(filepath.Join(dir, attribute), os.O_WRONLY, 0)
	if err != nil {
		return d.wrap(err)
	}
	_, err = file.WriteString(value)
	return d.wrap(errors.Join(err, file.Close()))
}

// Lock claims the session until the file is closed. It returns cairn.ErrBusy if another process has.
func (d ISCSIDevice) Lock() (*os.File, error) {
	file, err := os.Open(d.session)
	if err != nil {
		return nil, d.wrap(err)
	}
	if err = unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
		return file, nil
	}
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = cairn.ErrBusy
	}
	return nil, d.wrap(errors.Join(err, file.Close()))
}

// SetWaiting makes requests wait for the target without a limit, or restores the usual timeouts. It
// fails while the session is recovering, because the kernel has then started its timer.
func (d ISCSIDevice) SetWaiting(isUnlimited bool) error {
	recovery, request := "120", "30"
	if isUnlimited {
		// The second timeout applies while the target is connected, but has too few copies. The
		// kernel multiplies it by up to 12,000 in 32 bits.
		recovery, request = "off", "86400"
	}
	if err := d.write(d.session, "recovery_tmo", recovery); err != nil {
		return err
	}
	return d.write(d.scsi, "timeout", request)
}

// IsRecovering reports whether requests wait for the initiator to log in again.
func (d ISCSIDevice) IsRecovering() (bool, error) {
	state, err := d.read(d.session, "state")
	return state == "FAILED", err
}

// Abort removes the disk even if it is in use, which fails its requests, and then ends the session.
// The first step works without iscsid.
func (d ISCSIDevice) Abort(ctx context.Context) error {
	target, err := d.read(d.session, "targetname")
	if err != nil {
		return err
	}
	if err := d.write(d.scsi, "delete", "1"); err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	return Logout(ctx, target)
}

// Settle is like the function Settle, but skips the flush if the target stays unreachable. Nothing
// could interrupt that flush.
func (d ISCSIDevice) Settle(ctx context.Context) error {
	if err := CheckUnused(d.name); err != nil {
		return err
	}
	for deadline := time.Now().Add(recoveryWait); time.Now().Before(deadline); {
		isRecovering, err := d.IsRecovering()
		if err != nil {
			return err
		}
		if !isRecovering {
			return Settle(d.name)
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("%s: its target does not respond: %w: %w", d.name, cairn.ErrTimeout, ctx.Err())
		}
	}
	return CheckUnused(d.name)
}

// IsServedByTGT reports whether the target has a controller at LUN 0, as only tgtd's have.
func (d ISCSIDevice) IsServedByTGT() (bool, error) {
	const controller = "12"
	kind, err := d.read(d.scsi[:strings.LastIndex(d.scsi, ":")+1]+"0", "type")
	if errors.Is(err, cairn.ErrNotFound) {
		return false, nil
	}
	return kind == controller, err
}

// DisableWriteSame makes the kernel zero a range with ordinary writes.
func (d ISCSIDevice) DisableWriteSame() error {
	return d.write(filepath.Join(d.scsi, "scsi_disk", filepath.Base(d.scsi)), "max_write_same_blocks", "0")
}
