package lvmsim

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// volume is a logical volume, or the thin pool itself.
type volume struct {
	name   string
	size   int64 // size in bytes
	tags   []string
	thinID int     // thin device ID; 0 if the volume is not in the thin pool
	origin *volume // origin of a snapshot; nil once the origin is removed
	// family identifies a thin volume together with its snapshots, which inherit the value. Only
	// volumes of one family share blocks.
	family         int
	readOnly       bool
	skipActivation bool   // whether the volume is activated only with lvchange -K
	active         bool   // The volume's device exists.
	file           string // path of the backing file
	busy           Use    // simulated use of the device, set by Occupy
	killedAt       Moment // point at which the volume's lvcreate was killed; Whole if it completed
	suspended      bool   // whether the device is suspended; a real one would block all I/O
	thick          *thick // nil for thin volumes and for the thin pool
}

// isPool reports whether v is the thin pool itself.
func (v *volume) isPool() bool { return v.thinID == 0 && v.thick == nil }

// devicePath returns the path of a volume's device, which exists while the volume is active.
func (l *LVM) devicePath(name string) string { return filepath.Join(l.dir, "dev", l.group.Name, name) }

// findVolume returns the volume with the given name, or nil. The name has no volume group prefix.
func (l *LVM) findVolume(name string) *volume {
	at := slices.IndexFunc(l.volumes, func(v *volume) bool { return v.name == name })
	if at < 0 {
		return nil
	}
	return l.volumes[at]
}

// forEachNamedVolume calls f for each volume that the arguments name, in creation order. A failure
// for one volume does not stop the others.
func (l *LVM) forEachNamedVolume(run *call, f func(*volume) error) error {
	var failures []string
	code := 0
	recordFailure := func(err error) error {
		var rejection *failure
		if errors.As(err, &rejection) {
			failures, code = append(failures, rejection.text), rejection.code
			return nil
		}
		return err
	}
	if len(run.args) == 0 {
		return notSimulatedError("%s", run.cmd)
	}
	group, _, _ := strings.Cut(run.args[0], "/")
	names := make(map[string]bool)
	for _, arg := range run.args {
		name, ok := strings.CutPrefix(arg, group+"/")
		if !ok {
			return notSimulatedError("%s", run.cmd)
		}
		names[name] = true
	}
	if err := l.findVolumeGroup(run, group); err != nil {
		return err
	}
	for _, v := range slices.Clone(l.volumes) {
		if names[v.name] {
			delete(names, v.name)
			if err := recordFailure(f(v)); err != nil {
				return err
			}
		}
	}
	for _, arg := range run.args {
		if _, name, _ := strings.Cut(arg, "/"); names[name] {
			failures, code = append(failures, fmt.Sprintf("  Failed to find logical volume %q\n", arg)), 5
		}
	}
	if len(failures) > 0 {
		return &failure{text: strings.Join(failures, ""), code: code}
	}
	return nil
}

// parseSize parses a size such as 1024b.
func parseSize(option, size string) (int64, error) {
	n, err := strconv.ParseInt(strings.TrimSuffix(size, "b"), 10, 64)
	switch {
	case err != nil || !strings.HasSuffix(size, "b") || n <= 0:
		return 0, notSimulatedError("%s %s", option, size)
	case n%512 != 0:
		return 0, newUsageError(fmt.Sprintf("Size is not a multiple of 512. Try using %d or %d.", n/512*512, n/512*512+512),
			fmt.Sprintf("Invalid argument for %s: %s", option, size), "Error during parsing of command line.")
	}
	return n, nil
}

// checkTags rejects tags that LVM does not accept.
func checkTags(tags []string) error {
	for _, tag := range tags {
		if strings.Trim(tag, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_+.-/=!:&#") != "" {
			return newUsageError("Invalid argument for --addtag: "+tag, "Error during parsing of command line.")
		}
	}
	return nil
}

// activate creates a volume's device.
func (l *LVM) activate(v *volume) error {
	if v.killedAt == BeforeCut {
		return newCommandError("device-mapper: reload ioctl on  (253:0) failed: No data available")
	}
	mode := os.FileMode(0o644)
	if v.readOnly {
		mode = 0o444
	}
	err := os.Chmod(v.file, mode)
	if !v.active {
		err = errors.Join(err, os.Symlink(v.file, l.devicePath(v.name)))
	}
	v.active = true
	return err
}

// deactivate removes a volume's device, and fails if the device is in use.
func (l *LVM) deactivate(v *volume) error {
	if !v.active {
		return nil
	}
	use, err := v.deviceUseState()
	if err != nil {
		return err
	}
	if use != Idle {
		return newCommandError(fmt.Sprintf("Logical volume %s/%s %s.", l.group.Name, v.name, use))
	}
	v.active = false
	return os.Remove(l.devicePath(v.name))
}

// deviceUseState reports whether and how the volume's device is in use. A use simulated with
// LVM.Occupy takes precedence. Otherwise the result is Open if this process has the device open,
// and Idle if not.
func (v *volume) deviceUseState() (Use, error) {
	if v.busy != Idle {
		return v.busy, nil
	}
	const open = "/proc/self/fd"
	entries, err := os.ReadDir(open)
	for _, entry := range entries {
		// Errors are ignored, because descriptors may have been closed since the directory was
		// read.
		if file, err := os.Readlink(filepath.Join(open, entry.Name())); err == nil && file == v.file {
			return Open, nil
		}
	}
	return Idle, err
}

// createBackingFile creates the file of a volume, filled with zeros or with a copy of another
// volume.
func (l *LVM) createBackingFile(size int64, from *volume) (path string, err error) {
	l.serial++
	path = filepath.Join(l.dir, "volumes", strconv.Itoa(l.serial))
	out, err := os.Create(path)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	if from != nil {
		in, err := os.Open(from.file)
		if err != nil {
			return "", err
		}
		defer in.Close()
		if err := tree.CopyData(context.Background(), out, in, size, true); err != nil {
			return "", err
		}
	}
	return path, out.Truncate(size)
}
