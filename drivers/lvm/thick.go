package lvm

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Thick is an open pool of thick volumes, which are fully allocated from the free space of a volume
// group. Other contents of the group, such as a Cairn thin pool, are not touched.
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
	_ drivers.DiskChecker   = (*Thick)(nil)
)

// OpenThick opens the volume group, and tags it as a Cairn pool on first use. It ignores
// Config.ThinPool and returns the same errors as Open.
func OpenThick(ctx context.Context, cfg Config) (*Thick, error) {
	cfg.ThinPool = ""
	s, err := openStore(ctx, cfg, (*op).initVolumeGroup)
	if err != nil {
		return nil, fmt.Errorf("volume group %s: %w", cfg.Group, err)
	}
	return &Thick{s}, nil
}

// isThick reports whether this is a pool of thick volumes.
func (s *store) isThick() bool { return s.thin == "" }

// thickAttrs holds the lvs columns that only thick pools request.
type thickAttrs struct {
	Layout string `json:"lv_layout"`
	Role   string `json:"lv_role"`
	// OriginSize is the size of this snapshot's origin volume.
	OriginSize  number `json:"origin_size"`
	Permissions string `json:"lv_permissions"`
	group
	// allocated is the number of bytes that the volume occupies in the volume group.
	allocated int64
}

// group holds the report columns of the volume group.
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

// setDeviceAndAllocatedSize sets allocated to the size that lvs reports, and Size to the size of
// the device. They differ for a thick snapshot, where lvs reports the size of the copy-on-write
// store.
func (v *volume) setDeviceAndAllocatedSize() {
	if v.allocated = int64(v.Size); v.isCopyOnWrite() {
		v.Size = v.OriginSize
	}
}

func (v volume) isCopyOnWrite() bool { return strings.Contains(v.Role, "thicksnapshot") }

// queryVG returns the tags and the free space of the volume group.
func (o *op) queryVG() (group, error) {
	type row struct {
		group
		Missing number `json:"vg_missing_pv_count"`
	}
	groups, err := queryLVMReport[row](o, "vgs", groupColumns+",vg_missing_pv_count", o.group, func(r row) int64 { return int64(r.Missing) })
	if err == nil && len(groups) != 1 {
		err = fmt.Errorf("does not exist: %w", cairn.ErrUnavailable)
	}
	if err != nil {
		return group{}, err
	}
	return groups[0].group, nil
}

func (o *op) initVolumeGroup(mustExist bool) error {
	g, err := o.queryVG()
	if err != nil {
		return err
	}
	owner := parseTags(g.GroupTags)["pool"]
	if err := o.checkPoolOwnerTag(owner); err != nil && (owner != "" || mustExist) {
		return err
	}
	if owner == "" {
		if err := o.runLVM("vgchange", "--addtag", tagPrefix+"pool="+string(o.poolID), o.group); err != nil {
			return err
		}
	}
	return o.recoverAfterRestart()
}

// checkVolumeGroupOwnerTag implements checkPoolTag for thick pools. It queries the volume group
// separately if the listing has no rows.
func (o *op) checkVolumeGroupOwnerTag(all *listing) error {
	var g group
	if len(all.volumes) > 0 {
		g = all.volumes[0].group
	} else {
		var err error
		if g, err = o.queryVG(); err != nil {
			return err
		}
	}
	if err := o.checkPoolOwnerTag(parseTags(g.GroupTags)["pool"]); err != nil {
		return fmt.Errorf("volume group %s: %w", o.group, err)
	}
	all.group = g
	return nil
}

// cinderName matches the volumes of Cinder's driver, whatever its name template is.
var cinderName = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// Info reports the capacity as the free space of the volume group plus the size of the pool's
// volumes. Space used by other volumes does not count, except that of Cinder's: they could not be
// adopted from a full volume group otherwise.
func (t *Thick) Info(ctx context.Context) (drivers.Info, error) {
	return runReadOnlyCall(ctx, t.store, "", "info", func(o *op) (drivers.Info, error) {
		all, err := o.listVolumes()
		if err != nil {
			return drivers.Info{}, err
		}
		total := int64(all.group.Free)
		for _, v := range all.volumes {
			isCinders := len(v.tags) == 0 && o.unadoptableReason(v) == "" && cinderName.MatchString(v.Name)
			if v.Pool == "" && v.tags["id"]+v.tags["of"] != "" || isCinders {
				total += v.allocated
			}
		}
		info := drivers.Info{
			Total: total, Free: int64(all.group.Free),
			Enforcement: drivers.EnforcedByFileSystem, Layout: drivers.LayoutDevice, Volumes: true, AtomicSnapshots: true, Thick: true,
			Notes: o.vgMetadataWarnings(all.group),
		}
		return o.dropUnavailableCapabilities(info), nil
	})
}

// Usage returns the size of the volume, because a thick volume is fully allocated.
func (t *Thick) Usage(ctx context.Context, id cairn.ReplicaID) (int64, error) {
	return runReadOnlyCall(ctx, t.store, id, "usage", func(o *op) (int64, error) {
		f, err := o.findReplica()
		return int64(f.head.Size), err
	})
}

// Create creates a volume and fills it with zeros, which takes as long as writing the whole volume.
func (t *Thick) Create(ctx context.Context, spec drivers.CreateSpec) (drivers.Object, error) {
	return runWithReplicaLock(ctx, t.store, spec.ID, "create", func(o *op) (drivers.Object, error) {
		return o.ensureReplica(spec, provenance{}, func(volume) error { return o.buildThickVolume(string(spec.ID), spec, nil) })
	})
}

// canResumeCreate reports whether an incomplete thick volume matches the request, so that its
// creation can resume.
func (o *op) canResumeCreate(v volume, spec drivers.CreateSpec, want provenance) bool {
	return o.isThick() && v.tags["state"] == stateCreating && v.Name == string(spec.ID) && v.tags["size"] == strconv.FormatInt(spec.Size, 10) &&
		v.tags["source"] == string(want.source)
}

// buildThickVolume creates a volume, or resumes an incomplete one of that name. It fills the volume
// with zeros or, if from is set, with a copy of that snapshot, and marks it complete.
func (o *op) buildThickVolume(name string, spec drivers.CreateSpec, from *volume, extraTags ...string) error {
	v, err := o.allocateVolume(name, spec.Size, replicaTagArgs(spec, extraTags...))
	if err == nil && from == nil {
		err = o.overwriteVolume(&v, zeroRange)
	} else if err == nil {
		err = o.copySnapshotTo(&v, *from)
	}
	if err != nil {
		return err
	}
	return o.markVolumeComplete(v)
}

// allocateVolume creates a thick volume, unless it already exists. Its extents still contain the
// data of previous users.
func (o *op) allocateVolume(name string, size int64, tagArgs []string) (volume, error) {
	all, err := o.listVolumes()
	if err != nil {
		return volume{}, err
	}
	if v := all.findVolume(name); v != nil {
		return *v, o.activateThickVolume(*v)
	}
	// Wipe signatures before udev probes the device, or udev would assemble an old RAID or read an
	// old file system.
	args := append([]string{"-y", "-W", "y", "-L", formatBytes(size), "-n", name}, tagArgs...)
	if err := o.withExtentLock(func() error { return o.runLVM("lvcreate", append(args, o.group)...) }); err != nil {
		return volume{}, err
	}
	if all, err = o.listVolumes(); err != nil {
		return volume{}, err
	}
	v := all.findVolume(name)
	if v == nil {
		return volume{}, fmt.Errorf("logical volume %s: no longer exists: %w", o.lvPath(name), cairn.ErrUnavailable)
	}
	return *v, nil
}

// withExtentLock runs f, which allocates or frees extents, while no other call on this pool does.
func (o *op) withExtentLock(f func() error) error {
	return o.calls.WithLock(o.ctx, "extents", f)
}

// activateThickVolume activates a thick volume together with its snapshots.
func (o *op) activateThickVolume(v volume) error {
	if there, err := v.isActive(); there || err != nil {
		return err
	}
	return o.runLVM("lvchange", "-a", "y", "-y", o.lvPath(v.Name))
}

// growThickVolume extends a volume with zeroed extents. The zeros are written before the extents
// are added. Otherwise a host could read old data of other users as the device grows, and a crash
// would leave that data in the volume.
func (o *op) growThickVolume(v *volume, size int64) error {
	if to := v.roundToExtents(size); to > int64(v.Size) {
		if err := o.addZeroedExtents(*v, to); err != nil {
			return err
		}
		v.Size = number(to)
	}
	return o.setTags(v, "size="+strconv.FormatInt(size, 10))
}

// allocateZeroedExtents creates a zeroed temporary volume and returns its extent ranges in the
// format that lvextend accepts.
func (o *op) allocateZeroedExtents(name string, size int64) (parts []string, err error) {
	v, err := o.allocateVolume(name, size, addTagArgs("state="+stateCreating, "id="+string(o.id)))
	if err == nil {
		err = o.overwriteVolume(&v, zeroRange)
	}
	if err != nil {
		return nil, err
	}
	type segment struct {
		Ranges  string `json:"seg_pe_ranges"`
		Missing number `json:"vg_missing_pv_count"`
	}
	segments, err := queryLVMReport[segment](o, "lvs", "seg_pe_ranges,vg_missing_pv_count", o.lvPath(name), func(s segment) int64 { return int64(s.Missing) })
	if err != nil {
		return nil, err
	}
	for _, s := range segments {
		parts = append(parts, strings.Fields(s.Ranges)...)
	}
	return parts, nil
}

// reactivateSnapshotOrigins activates thick volumes with snapshots, which an interrupted resize may
// have left inactive. It only logs failures, because Stat reports them.
func (o *op) reactivateSnapshotOrigins(all listing) {
	for _, v := range all.volumes {
		if v.Pool != "" || v.tags["id"] == "" || v.tags["state"] != "" || !all.hasSnapshots(v) {
			continue
		}
		if err := o.activateThickVolume(v); err != nil {
			o.log.Warn("lvm: cannot activate a volume", "pool", o.poolID, "volume", v.Name, "error", err)
		}
	}
}

const mustBeIdleMessage = "LVM extends a thick volume with snapshots only while it is not in use; detach it and its snapshots, or delete them"

// addZeroedExtents extends a thick volume to the given size. LVM extends a volume with snapshots
// only while it is inactive.
func (o *op) addZeroedExtents(v volume, to int64) error {
	all, err := o.listVolumes()
	if err != nil {
		return err
	}
	path := o.lvPath(v.Name)
	hasSnapshots := all.hasSnapshots(v)
	if hasSnapshots {
		if err := checkVolumeNotInUse(v); err != nil {
			return fmt.Errorf("%s: %w", mustBeIdleMessage, err)
		}
	}
	tempName := string(o.id) + replacementSuffix
	parts, err := o.allocateZeroedExtents(tempName, to-int64(v.Size))
	if err != nil {
		return err
	}
	err = o.withExtentLock(func() error {
		// Free the zeroed extents without discarding them, because the contents of discarded blocks
		// are undefined. If another process allocates them first, lvextend fails.
		if err := o.runLVM("lvremove", "-f", "--config", "devices/issue_discards=0", o.lvPath(tempName)); err != nil {
			return err
		}
		extend := func() error {
			if hasSnapshots {
				if err := o.runLVM("lvchange", "-a", "n", path); err != nil {
					return fmt.Errorf("%s: %w", mustBeIdleMessage, err)
				}
			}
			return o.runLVM("lvextend", append([]string{"-L", formatBytes(to), path}, parts...)...)
		}
		// The system activates all volumes whenever it discovers their disks, which can undo the
		// deactivation. A later resize would have to write all the zeros again.
		err := extend()
		if errors.Is(err, errOriginActive) {
			err = extend()
		}
		return err
	})
	if hasSnapshots {
		err = errors.Join(err, o.runLVM("lvchange", "-a", "y", path))
	}
	return err
}
