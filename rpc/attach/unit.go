package attach

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	files "github.com/cairn-storage/cairn/drivers/record"
	"github.com/cairn-storage/cairn/drivers/tool"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	runtimeUnits   = "/run/systemd/system/"
	permanentUnits = "/etc/systemd/system/"
	bootUnits      = permanentUnits + "multi-user.target.wants/"
	unitPrefix     = "cairn-disk-"
	// unitPollInterval is the pause between queries of a unit that starts or exits.
	unitPollInterval = 100 * time.Millisecond
)

// UnitName returns the name of the systemd unit of a volume's or snapshot's disk.
func UnitName(id string) string { return unitPrefix + id + ".service" }

// unitTemplate is explained in DESIGN.md. Exit status 3 means that the attachment has been removed.
const unitTemplate = `# Cairn writes this file when it connects the disk, and removes it when it disconnects the disk.
[Unit]
Description=Cairn disk {id}
After=network.target network-online.target cairn.service cairn-witness.service iscsid.service open-iscsi.service
Before=libvirtd.service virtqemud.service libvirt-guests.service virt-guest-shutdown.target pve-guests.service pve-ha-lrm.service
ConditionPathExists=|` + runtimeUnits + `%n
ConditionPathExists=|` + permanentUnits + `%n
RefuseManualStop=yes
IgnoreOnIsolate=yes
StartLimitIntervalSec=0
CollectMode=inactive-or-failed

[Service]
Type=notify
{env}ExecStart={start}
ExecStop={stop}
ExecStopPost={stop}
Restart=on-failure
RestartSec=2
RestartPreventExitStatus=3
TimeoutStartSec=infinity
TimeoutStopSec=10min
KillSignal=SIGKILL
SuccessExitStatus=SIGKILL
RestartForceExitStatus=SIGKILL
OOMScoreAdjust=-1000
LimitCORE=0

[Install]
WantedBy=multi-user.target
`

// unit is the systemd service of a disk. Its file is the only record of the disk's options.
type unit struct {
	id, attachment string
	program        string
	command        Command
	options        Options
}

func (u *unit) text() string {
	// systemd expands specifiers everywhere, and variables only in arguments.
	quote := func(word string) string { return strings.ReplaceAll(strconv.Quote(word), "%", "%%") }
	line, env := quote(u.program), ""
	for _, arg := range u.command.Args {
		line += " " + strings.ReplaceAll(quote(arg), "$", "$$")
	}
	for _, variable := range u.command.Env {
		env += "Environment=" + quote(variable) + "\n"
	}
	start := line + " --" + FlagService
	if u.options.IsForGuest {
		start += " --" + FlagGuest
	}
	return strings.NewReplacer("{id}", u.id, "{env}", env, "{start}", start, "{stop}", line+" --"+FlagStop).Replace(unitTemplate)
}

// readUnit returns the text and the options of a disk's unit. The text is "" if it has none.
func readUnit(id string) (text string, options Options, err error) {
	// A unit that becomes permanent appears in the second directory before it leaves the first.
	runtime, runtimeErr := files.ReadFile(runtimeUnits + UnitName(id))
	permanent, err := files.ReadFile(permanentUnits + UnitName(id))
	if text, options.IsPermanent = string(runtime), len(permanent) > 0; options.IsPermanent {
		text = string(permanent)
	}
	options.IsForGuest = strings.Contains(text, " --"+FlagGuest+"\n")
	return text, options, errors.Join(runtimeErr, err)
}

// IsPermanent reports whether each boot connects the disk of a volume or snapshot.
func IsPermanent(id string) (bool, error) {
	_, options, err := readUnit(id)
	return options.IsPermanent, err
}

// connect returns the disk's device, and makes the unit own it.
func (u *unit) connect(ctx context.Context, attachment *pb.Attachment) (device string, err error) {
	text, old, err := readUnit(u.id)
	if err != nil {
		return "", err
	}
	isSame, isRenewal := strings.Contains(text, u.attachment), u.options.IsPermanent
	u.options = Options{IsForGuest: u.options.IsForGuest || old.IsForGuest, IsPermanent: u.options.IsPermanent || old.IsPermanent}
	relay, err := readRecord(u.id)
	if err != nil {
		return "", err
	}
	prepare := func() error { return prepareLink(ctx, u.id, u.options.IsForGuest) }
	if isSame && relay.isRunning { // It may still be connecting.
		err = prepare()
	} else {
		device, err = connect(ctx, attachment, prepare, func() (string, error) { return "", nil })
	}
	if err == nil && !isSame && text != "" {
		err = removeUnit(ctx, u.id)
	}
	// A stopped unit takes this caller's configuration, but a permanent one only on request.
	if err == nil && (!isSame || u.options != old || text != u.text() && (isRenewal || !relay.isRunning && !old.IsPermanent)) {
		err = u.install(ctx)
	}
	if err != nil || !isSame && device != "" && relay.isRunning { // The relay is of an earlier release.
		return device, err
	}
	if device, err = u.start(ctx); err != nil && !old.IsPermanent && !relay.isRunning {
		err = errors.Join(err, removeUnit(context.WithoutCancel(ctx), u.id))
	}
	return device, err
}

func (u *unit) install(ctx context.Context) (err error) {
	name := UnitName(u.id)
	if u.options.IsPermanent {
		err = u.installPermanently()
	} else {
		err = files.WriteFile(runtimeUnits+name, []byte(u.text()), 0o644)
	}
	if err != nil {
		return fmt.Errorf("unit %s: %w", name, err)
	}
	// systemd reads a new unit on demand, which is much faster than a reload.
	state, err := systemctl(ctx, "show", "--property=LoadState,NeedDaemonReload", name)
	if err == nil && (u.options.IsPermanent || !strings.Contains(state, "LoadState=loaded") || strings.Contains(state, "NeedDaemonReload=yes")) {
		_, err = systemctl(ctx, "daemon-reload")
	}
	return err
}

func (u *unit) installPermanently() error {
	name := UnitName(u.id)
	if err := os.MkdirAll(bootUnits, 0o755); err != nil {
		return err
	}
	// A boot ignores the link until the file exists.
	if err := os.Symlink(permanentUnits+name, bootUnits+name); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := syncDir(bootUnits); err != nil {
		return err
	}
	if err := files.WriteFile(permanentUnits+name, []byte(u.text()), 0o644); err != nil {
		return err
	}
	return removeFile(runtimeUnits + name)
}

// start starts the unit unless it runs, and waits for its device.
func (u *unit) start(ctx context.Context) (device string, err error) {
	if err := removeFile(logPath(u.id)); err != nil {
		return "", err
	}
	if _, err := systemctl(ctx, "start", UnitName(u.id)); err != nil {
		return "", u.explainFailure(ctx, err)
	}
	// A unit is also active while it waits for the cluster with an old device, or for very long.
	for {
		if device, err = Find(u.id); err != nil || device != "" {
			return device, err
		}
		if _, err := systemctl(ctx, "is-active", UnitName(u.id)); err != nil {
			return "", u.explainFailure(ctx, err)
		}
		if err := sleep(ctx, unitPollInterval); err != nil {
			return "", err
		}
	}
}

func (u *unit) explainFailure(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return err
	}
	if log, _ := os.ReadFile(logPath(u.id)); len(log) > 0 { // Without the log, err names the journal.
		return fmt.Errorf("%w: %s", ErrRelay, bytes.TrimSpace(log))
	}
	return fmt.Errorf("%w: %w", ErrRelay, err)
}

// removeUnit removes the unit of a disk, if it has one, and waits until its process has noticed
// that and exited.
func removeUnit(ctx context.Context, id string) error {
	text, options, err := readUnit(id)
	if err != nil || text == "" {
		return err
	}
	name := UnitName(id)
	err = removeFile(runtimeUnits + name)
	if options.IsPermanent {
		err = errors.Join(err, removeFile(permanentUnits+name), syncDir(permanentUnits), removeFile(bootUnits+name))
	}
	if err != nil {
		return fmt.Errorf("unit %s: %w", name, err)
	}
	for deadline := time.Now().Add(3 * exitTimeout); ; {
		state, err := systemctl(ctx, "show", "--property=ActiveState", "--value", name)
		switch {
		case err != nil:
			return err
		case (state == "inactive" || state == "failed") && options.IsPermanent:
			_, err = systemctl(ctx, "daemon-reload")
			return err
		case state == "inactive" || state == "failed":
			return nil
		case time.Now().After(deadline):
			return fmt.Errorf("unit %s: is still %s; a program may have its device open: %w", name, state, cairn.ErrInUse)
		}
		if err := sleep(ctx, unitPollInterval); err != nil {
			return err
		}
	}
}

func systemctl(ctx context.Context, args ...string) (string, error) {
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "systemctl", Args: args})
	return string(bytes.TrimSpace(result.Stdout)), err
}

// hasSystemd reports whether systemd runs, and its services would see the same network and files as
// this process. In any other case the relay can only be a child of this process.
func hasSystemd(paths ...string) bool {
	isSame := func(a, b string) bool {
		ours, ourErr := os.Stat(a)
		theirs, theirErr := os.Stat(b)
		return ourErr == nil && theirErr == nil && os.SameFile(ours, theirs)
	}
	if name, err := os.ReadFile("/proc/1/comm"); err != nil || string(name) != "systemd\n" {
		return false
	}
	// The directory of the records may not exist yet.
	dir := disk.Dir
	if _, err := os.Stat(dir); err != nil {
		dir = filepath.Dir(dir)
	}
	isPrivate := func(path string) bool { return !isSame(path, "/proc/1/root"+path) }
	return isSame("/proc/self/ns/net", "/proc/1/ns/net") && !slices.ContainsFunc(append(paths, runtimeUnits, dir), isPrivate)
}

func checkSurvivesBoot(path string) error {
	var stat unix.Statfs_t
	if err := unix.Statfs(path, &stat); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	if stat.Type == unix.TMPFS_MAGIC || strings.HasPrefix(path, "/tmp/") {
		return fmt.Errorf("%s: does not survive a boot; move it to a disk of this machine: %w", path, cairn.ErrPrecondition)
	}
	return nil
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
