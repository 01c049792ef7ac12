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

// Login is how this machine's iSCSI initiator reaches a volume.
type Login struct {
	Portal, Target string
	LUN            int
	CHAP           cairn.CHAP
}

// What iscsiadm ends with when there is nothing to do (its manual, "EXIT STATUS").
const (
	alreadyLoggedIn = 15
	noSuchObject    = 21
)

// Connect logs in, both sides proving who they are, and returns the device. Logged in already, it returns the same one.
func (l Login) Connect(ctx context.Context) (device string, err error) {
	if err := l.leave(ctx); err != nil {
		return "", err
	}
	settings := [][2]string{
		{"node.startup", "manual"},
		{"node.session.auth.authmethod", "CHAP"},
		{"node.session.auth.username", l.CHAP.User}, {"node.session.auth.password", l.CHAP.Password},
		{"node.session.auth.username_in", l.CHAP.TargetUser}, {"node.session.auth.password_in", l.CHAP.TargetPassword},
	}
	if err := l.admin(ctx, 0, "-o", "new"); err != nil {
		return "", err
	}
	for _, setting := range settings {
		if err := l.admin(ctx, 0, "-o", "update", "-n", setting[0], "-v", setting[1]); err != nil {
			return "", err
		}
	}
	if err := l.admin(ctx, alreadyLoggedIn, "--login"); err != nil {
		return "", err
	}
	for {
		if device, err := Session(l.Target, l.LUN); err != nil || device != "" {
			return device, err
		}
		select { // the kernel looks at the target's disks after the login
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return "", fmt.Errorf("%s: is logged in, but has no disk %d: %w: %w", l.Target, l.LUN, cairn.ErrTimeout, ctx.Err())
		}
	}
}

// leave ends a session of an earlier attachment, which the target refuses since a failover. What follows is written into a record that iscsid logs
// in by when it is restarted, and would then put another disk below a file system that is still mounted. So cairn.ErrInUse while it is.
func (l Login) leave(ctx context.Context) error {
	sessions, err := sessions(l.Target)
	if err != nil {
		return err
	}
	for _, session := range sessions {
		user, err := os.ReadFile(filepath.Join(session, "username"))
		if gone(err) || err == nil && strings.TrimSpace(string(user)) == l.CHAP.User {
			continue
		}
		if err != nil {
			return fmt.Errorf("sessions of this machine: %w", err)
		}
		device, err := deviceOf(session, l.LUN)
		if err == nil && device != "" {
			err = unused(device)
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

// Logout ends the session of a target and forgets it. The device must not be in use.
func Logout(ctx context.Context, target string) error {
	l := Login{Target: target}
	return errors.Join(l.admin(ctx, noSuchObject, "--logout"), l.admin(ctx, noSuchObject, "-o", "delete"))
}

// admin runs iscsiadm; an exit code of harmless is none.
func (l Login) admin(ctx context.Context, harmless int, args ...string) error {
	args = append([]string{"-m", "node", "-T", l.Target}, args...)
	if l.Portal != "" {
		args = append(args, "-p", l.Portal)
	}
	_, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "iscsiadm", Args: args, Redact: []string{l.CHAP.Password, l.CHAP.TargetPassword}})
	var exit *tool.ExitError
	if errors.As(err, &exit) && exit.Code == harmless && harmless != 0 {
		return nil
	}
	if errors.Is(err, cairn.ErrNotSupported) {
		return fmt.Errorf("iscsiadm: is not installed on this machine; the package is open-iscsi: %w", cairn.ErrNotSupported)
	}
	return err
}

// Session returns the device of a target that this machine is logged in to, or "".
func Session(target string, lun int) (device string, err error) {
	sessions, err := sessions(target)
	for _, session := range sessions {
		if device, err = deviceOf(session, lun); err != nil || device != "" {
			break
		}
	}
	return device, err
}

// sessions are the directories in which the kernel tells of its sessions with a target.
func sessions(target string) (dirs []string, err error) {
	names, err := filepath.Glob("/sys/class/iscsi_session/session*/targetname")
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		text, err := os.ReadFile(name)
		switch {
		case gone(err):
		case err != nil:
			return nil, fmt.Errorf("sessions of this machine: %w", err)
		case strings.TrimSpace(string(text)) == target:
			dirs = append(dirs, filepath.Dir(name))
		}
	}
	return dirs, nil
}

// gone reports whether a session has ended meanwhile.
func gone(err error) bool { return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENODEV) }

// deviceOf returns the device of a session, or "".
func deviceOf(session string, lun int) (string, error) {
	disks, err := filepath.Glob(filepath.Join(session, "device", "target*", "*:"+strconv.Itoa(lun), "block", "*"))
	if err != nil || len(disks) == 0 {
		return "", err
	}
	return "/dev/" + filepath.Base(disks[0]), nil
}
