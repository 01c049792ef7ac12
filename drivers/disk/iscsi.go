package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Login holds the parameters with which this machine's iSCSI initiator logs in to a volume.
type Login struct {
	Portal, Target string
	LUN            int
	CHAP           cairn.CHAP
	// Interface is the interface of open-iscsi, such as "iser". The default uses TCP.
	Interface string
}

// ErrNoInitiatorName reports that open-iscsi has not generated this machine's name yet.
var ErrNoInitiatorName = errors.New("has no line that begins with InitiatorName=")

// InitiatorName reads the iSCSI name of the system at root from the configuration of open-iscsi.
func InitiatorName(root string) (string, error) {
	file := filepath.Join(root, "etc/iscsi/initiatorname.iscsi")
	text, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(string(text)) {
		if name, ok := strings.CutPrefix(strings.TrimSpace(line), "InitiatorName="); ok {
			return name, nil
		}
	}
	return "", fmt.Errorf("%s: %w", file, ErrNoInitiatorName)
}

// Exit codes of iscsiadm that mean there was nothing to do (see "EXIT STATUS" in its manual).
const (
	alreadyLoggedIn = 15
	noSuchObject    = 21
)

// Connect logs in with mutual CHAP and returns the device's path. If the session already exists, it
// returns the same device.
func (l Login) Connect(ctx context.Context) (device string, err error) {
	if err := l.logoutStaleSession(ctx); err != nil {
		return "", err
	}
	settings := [][2]string{
		{"node.startup", "manual"},
		{"node.session.auth.authmethod", "CHAP"},
		{"node.session.auth.username", l.CHAP.User}, {"node.session.auth.password", l.CHAP.Password},
		{"node.session.auth.username_in", l.CHAP.TargetUser}, {"node.session.auth.password_in", l.CHAP.TargetPassword},
	}
	if err := l.runISCSIAdm(ctx, 0, "-o", "new"); err != nil {
		return "", err
	}
	for _, setting := range settings {
		if err := l.runISCSIAdm(ctx, 0, "-o", "update", "-n", setting[0], "-v", setting[1]); err != nil {
			return "", err
		}
	}
	if err := l.runISCSIAdm(ctx, alreadyLoggedIn, "--login"); err != nil {
		return "", err
	}
	for {
		if device, err := Session(l.Target, l.LUN); err != nil || device != "" {
			return device, err
		}
		// Poll, because the kernel scans for LUNs only after the login.
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return "", fmt.Errorf("%s: is logged in, but has no disk %d: %w: %w", l.Target, l.LUN, cairn.ErrTimeout, ctx.Err())
		}
	}
}

// logoutStaleSession ends the session of an earlier attachment, which the target rejects after a
// failover. It returns cairn.ErrInUse while that session's device is in use.
//
// If the session stayed, Connect would overwrite its open-iscsi node record. After a restart,
// iscsid would log in with the new record and put a different disk under the mounted file system.
func (l Login) logoutStaleSession(ctx context.Context) error {
	sessions, err := listSessionDirs(l.Target)
	if err != nil {
		return err
	}
	for _, session := range sessions {
		user, err := os.ReadFile(filepath.Join(session, "username"))
		if isSessionGone(err) || err == nil && strings.TrimSpace(string(user)) == l.CHAP.User {
			continue
		}
		if err != nil {
			return fmt.Errorf("sessions of this machine: %w", err)
		}
		device, err := sessionDevice(session, l.LUN)
		if err == nil && device != "" {
			err = CheckUnused(device)
		}
		if err != nil {
			return fmt.Errorf("the disk of an earlier attachment is still here; unmount it first: %w", err)
		}
		if err := Logout(ctx, l.Target); err != nil {
			return err
		}
	}
	return nil
}

// Logout ends the session with a target and deletes its node record. The device must not be in use.
func Logout(ctx context.Context, target string) error {
	l := Login{Target: target}
	return errors.Join(l.runISCSIAdm(ctx, noSuchObject, "--logout"), l.runISCSIAdm(ctx, noSuchObject, "-o", "delete"))
}

// runISCSIAdm runs iscsiadm on the target's node record. It treats the exit code okCode as success.
func (l Login) runISCSIAdm(ctx context.Context, okCode int, args ...string) error {
	args = append([]string{"-m", "node", "-T", l.Target}, args...)
	if l.Portal != "" {
		args = append(args, "-p", l.Portal)
	}
	if l.Interface != "" {
		args = append(args, "-I", l.Interface)
	}
	_, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "iscsiadm", Args: args, Redact: []string{l.CHAP.Password, l.CHAP.TargetPassword}})
	var exit *tool.ExitError
	if errors.As(err, &exit) && exit.Code == okCode && okCode != 0 {
		return nil
	}
	if errors.Is(err, cairn.ErrNotSupported) {
		return fmt.Errorf("iscsiadm: is not installed on this machine; the package is open-iscsi: %w", cairn.ErrNotSupported)
	}
	return err
}

// Rescan makes the kernel read the size of an iSCSI device again.
func Rescan(device string) error {
	if err := os.WriteFile(filepath.Join("/sys/block", filepath.Base(device), "device/rescan"), []byte("1"), 0); err != nil {
		return fmt.Errorf("%s: rescan: %w", device, err)
	}
	return nil
}

// Session returns the device path of a LUN of a target that this machine is logged in to, or "".
func Session(target string, lun int) (device string, err error) {
	sessions, err := listSessionDirs(target)
	for _, session := range sessions {
		if device, err = sessionDevice(session, lun); err != nil || device != "" {
			break
		}
	}
	return device, err
}

// listSessionDirs returns the sysfs directories of this machine's sessions with a target.
func listSessionDirs(target string) (dirs []string, err error) {
	names, err := filepath.Glob("/sys/class/iscsi_session/session*/targetname")
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		text, err := os.ReadFile(name)
		switch {
		case isSessionGone(err):
		case err != nil:
			return nil, fmt.Errorf("sessions of this machine: %w", err)
		case strings.TrimSpace(string(text)) == target:
			dirs = append(dirs, filepath.Dir(name))
		}
	}
	return dirs, nil
}

// isSessionGone reports whether err means that the session was closed while its sysfs files were
// read.
func isSessionGone(err error) bool { return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENODEV) }

// sessionDevice returns the device path of a session's LUN, or "".
func sessionDevice(session string, lun int) (string, error) {
	disks, err := filepath.Glob(filepath.Join(session, "device", "target*", "*:"+strconv.Itoa(lun), "block", "*"))
	if err != nil || len(disks) == 0 {
		return "", err
	}
	return "/dev/" + filepath.Base(disks[0]), nil
}
