// Package newpool decides whether storage that an API request names may become a pool, and formats
// and mounts blank disks. The server runs as root and operators can adopt what a pool contains, so
// a request must not reach any data that is on the node already.
package newpool

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"unicode"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// maxText is the maximum length of a location or a device, in bytes.
const maxText = 255

// CheckText checks the location and the other texts of a request, before messages quote them.
func CheckText(location string, others ...string) error {
	if location == "" {
		return fmt.Errorf("location: is missing; give a directory, dataset or volume group: %w", cairn.ErrInvalid)
	}
	for _, text := range append([]string{location}, others...) {
		if len(text) > maxText || strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }) {
			return fmt.Errorf("%.60q: want at most %d bytes of printable text: %w", text, maxText, cairn.ErrInvalid)
		}
	}
	return nil
}

// Other is a pool that the node has already.
type Other struct {
	Name, Driver, Location string
	IsMissing              bool // or its disk has failed
}

// Checker checks the storage of one new pool. It changes nothing.
type Checker struct {
	Pool    cairn.PoolID
	DataDir string
	Others  []Other
	// Repositories holds the locations of backup repositories, by name.
	Repositories map[string]string
	Runner       tool.Runner
	// LocalDisks returns the node's own disks. Any other device may be a user's volume.
	LocalDisks func() ([]string, error)
}

// Check returns an error unless the location is empty or has this pool's ownership tag, and is apart
// from the system and the other pools. If disk is set, it must be blank.
func (c Checker) Check(ctx context.Context, driver, location string, disk Disk) error {
	// A disk that hangs must block only this goroutine.
	_, err := calls.Do(ctx, new(calls.Calls), "", func() (struct{}, error) {
		switch {
		case driver == "zfs":
			return struct{}{}, c.checkDataset(ctx, location)
		case driver == "lvm":
			return struct{}{}, c.checkVolumeGroup(ctx, location)
		case disk.Device != "":
			return struct{}{}, c.checkFormat(ctx, location, disk)
		}
		return struct{}{}, c.checkDirectory(ctx, driver, location)
	})
	if pkg := map[string]string{"zfs": "zfsutils-linux", "lvm": "lvm2"}[driver]; pkg != "" && errors.Is(err, cairn.ErrNotSupported) {
		return cmp.Or(checkInstalled(driver, pkg), err)
	}
	return err
}

func checkInstalled(program, pkg string) error {
	if _, err := tool.Find(program); err != nil {
		return reject(program, "is not installed on the node; install the package %s", pkg)
	}
	return nil
}

func reject(location, format string, args ...any) error {
	return fmt.Errorf("%s: %s: %w", location, fmt.Sprintf(format, args...), cairn.ErrPrecondition)
}

// contains reports whether inner is outer, or below it.
func contains(outer, inner string) bool {
	return strings.HasPrefix(inner+"/", strings.TrimSuffix(outer, "/")+"/")
}

// Overlaps reports whether one directory or dataset is or contains the other. "" overlaps nothing.
func Overlaps(a, b string) bool {
	return a != "" && b != "" && (contains(path.Clean(a), path.Clean(b)) || contains(path.Clean(b), path.Clean(a)))
}

// checkApart rejects a dataset or volume group that overlaps another pool of the same driver. Thick
// volumes and thin pools can share a group.
func (c Checker) checkApart(driver, location string) error {
	for _, other := range c.Others {
		if other.Driver == driver && Overlaps(other.Location, location) && (driver != "lvm" || other.Location == location) {
			return reject(location, "overlaps pool %s at %s; choose other storage", other.Name, other.Location)
		}
	}
	return nil
}

func (c Checker) checkDataset(ctx context.Context, dataset string) error {
	if err := c.checkApart("zfs", dataset); err != nil {
		return err
	}
	mountPoint, _, err := c.readProperty(ctx, dataset, "mountpoint")
	exit, hasFailed := errors.AsType[*tool.ExitError](err)
	switch {
	case hasFailed && strings.Contains(dataset, "/") && strings.Contains(string(exit.Stderr), "does not exist"):
		// The driver creates the dataset, which inherits its mount point.
		if mountPoint, _, err = c.readProperty(ctx, path.Dir(dataset), "mountpoint"); err != nil {
			return err
		}
		mountPoint = path.Join(mountPoint, path.Base(dataset))
	case err != nil:
		return err
	default:
		owner, source, err := c.readProperty(ctx, dataset, "cairn:pool")
		if err != nil || source == "local" && owner == string(c.Pool) {
			return err
		}
		if owner != "-" {
			return reject(dataset, "belongs to pool %s; choose another dataset", owner)
		}
		// A child with another mount point does not appear in the directory.
		all, err := c.Runner.Run(ctx, tool.Cmd{Name: "zfs", Args: []string{"list", "-H", "-o", "name", "-d", "1", "-t", "filesystem,volume", dataset}})
		if err != nil {
			return err
		}
		if strings.TrimSpace(string(all.Stdout)) != dataset {
			return reject(dataset, "contains other datasets; name a new one, such as %s/cairn", dataset)
		}
	}
	if !path.IsAbs(mountPoint) {
		return reject(dataset, "has no mount point; create the dataset with one")
	}
	return c.checkDirectory(ctx, "zfs", mountPoint)
}

func (c Checker) readProperty(ctx context.Context, dataset, property string) (value, source string, err error) {
	out, err := c.Runner.Run(ctx, tool.Cmd{Name: "zfs", Args: []string{"get", "-Hp", "-o", "value,source", property, dataset}})
	value, source, _ = strings.Cut(strings.TrimSpace(string(out.Stdout)), "\t")
	return value, source, err
}

func (c Checker) checkVolumeGroup(ctx context.Context, location string) error {
	group, thin, isThin := strings.Cut(location, "/")
	if group == "" || strings.HasPrefix(group, "-") || strings.Contains(thin, "/") {
		return fmt.Errorf("%s: want a volume group, or group/thin-pool: %w", location, cairn.ErrInvalid)
	}
	if err := c.checkApart("lvm", location); err != nil {
		return err
	}
	out, err := c.listLogicalVolumes(ctx, group)
	if err != nil {
		return err
	}
	isTagged := func(tags string) bool { return slices.Contains(strings.Split(tags, ","), "cairn.pool="+string(c.Pool)) }
	exists, foreign := !isThin, ""
	isCairnPool := make(map[string]bool)
	var volumes [][2]string // the name and the thin pool of each
	for line := range strings.Lines(out) {
		fields := strings.Split(strings.TrimSpace(line), "|")
		if len(fields) != 5 {
			return fmt.Errorf("lvs: unexpected line %q: %w", line, cairn.ErrNotSupported)
		}
		switch name, pool, tags, groupTags := fields[0], fields[1], fields[2], fields[3]; {
		case name == thin && isTagged(tags), !isThin && isTagged(groupTags):
			return nil
		case name == thin:
			exists = true
		case fields[4] == "thin,pool":
			isCairnPool[name] = strings.Contains(","+tags, ",cairn.pool=")
		case !isThin || pool == thin:
			volumes = append(volumes, [2]string{name, pool})
		}
	}
	for _, v := range volumes {
		if !isCairnPool[v[1]] {
			foreign = v[0]
		}
	}
	switch {
	case !exists:
		return reject(location, "does not exist; create the thin pool with lvcreate first")
	case foreign != "":
		return reject(location, "contains the logical volume %s; choose an empty group or thin pool", foreign)
	}
	return nil
}

// listLogicalVolumes reads only local disks, as the driver does. LVM would otherwise find the groups
// of guests, and hang on a volume that this node serves.
func (c Checker) listLogicalVolumes(ctx context.Context, group string) (string, error) {
	disks, err := c.LocalDisks()
	if err != nil {
		return "", err
	}
	notFound := reject(group, "is not a volume group on the node's local disks; create it, or configure its disks in the node's file")
	if len(disks) == 0 {
		return "", notFound
	}
	out, err := c.Runner.Run(ctx, tool.Cmd{Name: "lvm", Args: []string{
		"lvs", "--devices", strings.Join(disks, ","), "--readonly", "--noheadings", "--separator", "|", "-o", "lv_name,pool_lv,lv_tags,vg_tags,lv_layout", group,
	}})
	if exit, ok := errors.AsType[*tool.ExitError](err); ok && strings.Contains(string(exit.Stderr), `" not found`) {
		return "", notFound
	}
	return string(out.Stdout), err
}
