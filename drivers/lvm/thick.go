package lvm

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// Thick is an open pool of thick volumes: each has all of its size from the beginning, in the free space of a volume group. What else is there,
// such as a thin pool of Cairn, is left alone.
type Thick struct{ *store }

var (
	_ drivers.Pool          = (*Thick)(nil)
	_ drivers.Resizer       = (*Thick)(nil)
	_ drivers.Snapshotter   = (*Thick)(nil)
	_ drivers.Reverter      = (*Thick)(nil)
	_ drivers.Cloner        = (*Thick)(nil)
	_ drivers.Adopter       = (*Thick)(nil)
	_ drivers.Surveyor      = (*Thick)(nil)
	_ drivers.UsageReporter = (*Thick)(nil)
	_ drivers.Measurer      = (*Thick)(nil)
)

// OpenThick opens the volume group, and marks it as a pool first if it is not one yet. Config.ThinPool is of no use; errors are as those of
// Open.
func OpenThick(ctx context.Context, cfg Config) (*Thick, error) {
	cfg.ThinPool = ""
	s, err := openStore(ctx, cfg, (*op).openGroup)
	if err != nil {
		return nil, fmt.Errorf("volume group %s: %w", cfg.Group, err)
	}
	return &Thick{s}, nil
}

// isThick reports whether this is a pool of thick volumes.
func (s *store) isThick() bool { return s.thin == "" }

// thick is what lvs says of thick volumes alone.
type thick struct {
	Layout string `json:"lv_layout"`
	Role   string `json:"lv_role"`
	// OriginSize is how large the volume was that this is a snapshot of.
	OriginSize  number `json:"origin_size"`
	Permissions string `json:"lv_permissions"`
	group
	// room is what it takes of the volume group.
	room int64
}

// group is what LVM says of the volume group.
type group struct {
	GroupTags string `json:"vg_tags"`
	Free      number `json:"vg_free"`
	// MetadataSize and MetadataFree describe the smallest metadata area, in bytes.
	MetadataSize number `json:"vg_mda_size"`
	MetadataFree number `json:"vg_mda_free"`
}

const (
	metadataColumns = "vg_mda_size,vg_mda_free"
	groupColumns    = "vg_tags,vg_free," + metadataColumns
)

// measure tells the size of a device from what it takes: lvs says of a snapshot how much it can hold of what is overwritten.
func (v *volume) measure() {
	if v.room = int64(v.Size); v.isCopyOnWrite() {
		v.Size = v.OriginSize
	}
}

func (v volume) isCopyOnWrite() bool { return strings.Contains(v.Role, "thicksnapshot") }

// lookAtGroup asks for the volume group itself.
func (o *op) lookAtGroup() (group, error) {
	type row struct {
		group
		Missing number `json:"vg_missing_pv_count"`
	}
	groups, err := report[row](o, "vgs", groupColumns+",vg_missing_pv_count", o.group, func(r row) int64 { return int64(r.Missing) })
	if err == nil && len(groups) != 1 {
		err = fmt.Errorf("is not there: %w", cairn.ErrUnavailable)
	}
	if err != nil {
		return group{}, err
	}
	return groups[0].group, nil
}

func (o *op) openGroup(mustExist bool) error {
	g, err := o.lookAtGroup()
	if err != nil {
		return err
	}
	mark := parseTags(g.GroupTags)["pool"]
	if err := o.checkOwner(mark); err != nil && (mark != "" || mustExist) {
		return err
	}
	if mark == "" {
		if err := o.change("vgchange", "--addtag", tagPrefix+"pool="+string(o.poolID), o.group); err != nil {
			return err
		}
	}
	return o.tidy()
}

// checkGroup is checkMark for thick volumes. A volume group that has no volumes is not in a list of them.
func (o *op) checkGroup(all *listing) error {
	var g group
	if len(all.volumes) > 0 {
		g = all.volumes[0].group
	} else {
		var err error
		if g, err = o.lookAtGroup(); err != nil {
			return err
		}
	}
	if err := o.checkOwner(parseTags(g.GroupTags)["pool"]); err != nil {
		return fmt.Errorf("volume group %s: %w", o.group, err)
	}
	all.group = g
	return nil
}

// Info counts what is free in the volume group and what the pool's volumes have. The rest is somebody else's.
func (t *Thick) Info(ctx context.Context) (drivers.Info, error) {
	return look(ctx, t.store, "", "info", func(o *op) (drivers.Info, error) {
		all, err := o.list()
		if err != nil {
			return drivers.Info{}, err
		}
		total := int64(all.group.Free)
		for _, v := range all.volumes {
			if v.Pool == "" && v.tags["id"]+v.tags["of"] != "" {
				total += v.room
			}
		}
		info := drivers.Info{
			Total: total, Free: int64(all.group.Free),
			Enforcement: drivers.EnforcedByFileSystem, Layout: drivers.LayoutDevice, Volumes: true, AtomicSnapshots: true, Thick: true,
			Notes: o.groupNotes(all.group),
		}
		return o.withoutMissing(info), nil
	})
}

// Usage is the size of the volume: nobody else can have any of it.
func (t *Thick) Usage(ctx context.Context, id cairn.ReplicaID) (int64, error) {
	return look(ctx, t.store, id, "usage", func(o *op) (int64, error) {
		f, err := o.look()
		return int64(f.head.Size), err
	})
}

// Create makes a volume of zeros, which takes as long as to write them.
func (t *Thick) Create(ctx context.Context, spec drivers.CreateSpec) (drivers.Object, error) {
	return call(ctx, t.store, spec.ID, "create", func(o *op) (drivers.Object, error) {
		return o.make(spec, wanted{}, func(volume) error { return o.build(string(spec.ID), spec, nil) })
	})
}

// goesOn reports whether a half made volume is the beginning of the one that is wanted.
func (o *op) goesOn(v volume, spec drivers.CreateSpec, want wanted) bool {
	return o.isThick() && v.tags["state"] == stateMaking && v.Name == string(spec.ID) && v.tags["size"] == strconv.FormatInt(spec.Size, 10) &&
		v.tags["source"] == string(want.source)
}

// build makes a volume of zeros or, with from, a copy of a snapshot, or goes on with the one of that name, and says that it is whole.
func (o *op) build(name string, spec drivers.CreateSpec, from *volume, more ...string) error {
	v, err := o.allot(name, spec.Size, marks(spec, more...))
	if err == nil && from == nil {
		err = o.overwrite(&v, erase)
	} else if err == nil {
		err = o.copyOnto(&v, *from)
	}
	if err != nil {
		return err
	}
	return o.finish(v)
}

// allot takes room from the volume group, unless it has been taken before. It holds what others have left there.
func (o *op) allot(name string, size int64, marks []string) (volume, error) {
	all, err := o.list()
	if err != nil {
		return volume{}, err
	}
	if v := all.named(name); v != nil {
		return *v, o.wake(*v)
	}
	// Signatures are wiped before udev looks at the device: it would assemble the RAID, or read the file system, that was there.
	args := append([]string{"-y", "-W", "y", "-L", sized(size), "-n", name}, marks...)
	if err := o.alone(func() error { return o.change("lvcreate", append(args, o.group)...) }); err != nil {
		return volume{}, err
	}
	if all, err = o.list(); err != nil {
		return volume{}, err
	}
	v := all.named(name)
	if v == nil {
		return volume{}, fmt.Errorf("logical volume %s: is gone again: %w", o.path(name), cairn.ErrUnavailable)
	}
	return *v, nil
}

// alone runs what takes or gives back extents. Nothing else of this pool does meanwhile.
func (o *op) alone(f func() error) error {
	_, err := calls.Do(o.ctx, &o.calls, "extents", func() (struct{}, error) { return struct{}{}, f() })
	return err
}

// wake gives a volume its device, with its snapshots.
func (o *op) wake(v volume) error {
	if there, err := v.active(); there || err != nil {
		return err
	}
	return o.change("lvchange", "-a", "y", "-y", o.path(v.Name))
}

// growThick extends a volume by zeros. They are written before the volume has them: a host may see the device grow while it uses it, and a crash
// would leave it with what others have written.
func (o *op) growThick(v *volume, size int64) error {
	if to := v.rounded(size); to > int64(v.Size) {
		if err := o.extend(*v, to); err != nil {
			return err
		}
		v.Size = number(to)
	}
	return o.retag(v, "size="+strconv.FormatInt(size, 10))
}

// blank makes a volume of zeros whose extents another one is to get, and returns where they are, as LVM takes it.
func (o *op) blank(name string, size int64) (parts []string, err error) {
	v, err := o.allot(name, size, tags("state="+stateMaking, "id="+string(o.id)))
	if err == nil {
		err = o.overwrite(&v, erase)
	}
	if err != nil {
		return nil, err
	}
	type segment struct {
		Ranges  string `json:"seg_pe_ranges"`
		Missing number `json:"vg_missing_pv_count"`
	}
	segments, err := report[segment](o, "lvs", "seg_pe_ranges,vg_missing_pv_count", o.path(name), func(s segment) int64 { return int64(s.Missing) })
	if err != nil {
		return nil, err
	}
	for _, s := range segments {
		parts = append(parts, strings.Fields(s.Ranges)...)
	}
	return parts, nil
}

// wakeAll gives devices back that an extension has taken which was cut off. Of what fails Stat says why.
func (o *op) wakeAll(all listing) {
	for _, v := range all.volumes {
		if v.Pool != "" || v.tags["id"] == "" || v.tags["state"] != "" || !all.hasSnapshots(v) {
			continue
		}
		if err := o.wake(v); err != nil {
			o.log.Warn("lvm: a volume has no device", "pool", o.poolID, "volume", v.Name, "error", err)
		}
	}
}

const whyIdle = "LVM extends a thick volume with snapshots only while it is not in use; detach it, or delete its snapshots"

// extend gives a volume extents with zeros. LVM does not extend what has snapshots while it has a device.
func (o *op) extend(v volume, to int64) error {
	all, err := o.list()
	if err != nil {
		return err
	}
	at := o.path(v.Name)
	copied := all.hasSnapshots(v)
	if copied {
		if err := checkIdle(v); err != nil {
			return fmt.Errorf("%s: %w", whyIdle, err)
		}
	}
	blank := string(o.id) + turnSuffix
	parts, err := o.blank(blank, to-int64(v.Size))
	if err != nil {
		return err
	}
	err = o.alone(func() error {
		// A disk that is told to discard promises nothing about what it holds then. If somebody else is quicker, LVM refuses the extension.
		if err := o.change("lvremove", "-f", "--config", "devices/issue_discards=0", o.path(blank)); err != nil {
			return err
		}
		if copied { // at the last moment: the machine gives all volumes their devices when it finds their disks, and that may be now
			if err := o.change("lvchange", "-a", "n", at); err != nil {
				return fmt.Errorf("%s: %w", whyIdle, err)
			}
		}
		return o.change("lvextend", append([]string{"-L", sized(to), at}, parts...)...)
	})
	if copied {
		err = errors.Join(err, o.change("lvchange", "-a", "y", at))
	}
	return err
}
