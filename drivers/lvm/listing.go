package lvm

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// A listing of all volumes requests only columns from the volume group's metadata. Columns that
// come from the kernel cost a query per device, so they are requested only for the thin pool.
const (
	volumeColumns = "lv_name,lv_size,lv_tags,lv_path,pool_lv,origin,thin_id,vg_extent_size,vg_missing_pv_count"
	// thickColumns adds the columns for thick volumes and for the volume group, whose tags identify
	// its owner.
	thickColumns = volumeColumns + ",lv_layout,lv_role,lv_permissions,origin_size," + groupColumns
	poolColumns  = "lv_name,lv_size,lv_tags,vg_missing_pv_count,data_percent,metadata_percent,lv_health_status,lv_when_full,zero," + metadataColumns
)

// volume is a logical volume as lvs lists it.
type volume struct {
	Name    string `json:"lv_name"`
	Size    number `json:"lv_size"`
	Tags    string `json:"lv_tags"`
	Path    string `json:"lv_path"` // device path; exists only while the volume is active
	Pool    string `json:"pool_lv"`
	Origin  string `json:"origin"`
	Thin    number `json:"thin_id"`
	Extent  number `json:"vg_extent_size"`
	Missing number `json:"vg_missing_pv_count"`
	thickAttrs

	tags          map[string]string // Cairn's tags, without their prefix
	hasFileSystem bool              // The volume has or will have a file system.
}

// thinPool is the lvs row of the thin pool itself.
type thinPool struct {
	volume
	Data     percent `json:"data_percent"` // percentage of the data space in use
	Metadata percent `json:"metadata_percent"`
	Health   string  `json:"lv_health_status"`
	WhenFull string  `json:"lv_when_full"`
	Zero     string  `json:"zero"`
}

// number and percent are numeric report columns. LVM prints "" where a column does not apply.
type (
	number  int64
	percent float64
)

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *number) UnmarshalText(text []byte) error {
	v, err := strconv.ParseInt(cmp.Or(string(text), "0"), 10, 64)
	*n = number(v)
	return err
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *percent) UnmarshalText(text []byte) error {
	v, err := strconv.ParseFloat(cmp.Or(string(text), "0"), 64)
	*p = percent(v)
	return err
}

// tagPrefix starts every Cairn tag, such as cairn.epoch=3.
const tagPrefix = "cairn."

func parseTags(tags string) map[string]string {
	ours := make(map[string]string)
	for tag := range strings.SplitSeq(tags, ",") {
		if tag, ok := strings.CutPrefix(tag, tagPrefix); ok {
			name, value, _ := strings.Cut(tag, "=")
			ours[name] = value
		}
	}
	return ours
}

// isActive reports whether the volume's device exists.
func (v volume) isActive() (bool, error) {
	_, err := os.Stat(v.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// numericTag parses a tag as a number. A missing tag is 0.
func (v volume) numericTag(tag string) (uint64, error) {
	n, err := strconv.ParseUint(cmp.Or(v.tags[tag], "0"), 10, 63)
	if err != nil {
		return 0, fmt.Errorf("logical volume %s: tag %s%s=%q is not a number: %w", v.Name, tagPrefix, tag, v.tags[tag], cairn.ErrCorrupt)
	}
	return n, nil
}

// listing holds all logical volumes of the volume group at one point in time.
type listing struct {
	volumes []volume
	group   group // the volume group's report columns; set only for a pool of thick volumes
}

// findVolume returns the volume with the given name, or nil.
func (l listing) findVolume(name string) *volume {
	at := slices.IndexFunc(l.volumes, func(v volume) bool { return v.Name == name })
	if at < 0 {
		return nil
	}
	return &l.volumes[at]
}

// hasSnapshots reports whether any volume in the listing is a snapshot of v.
func (l listing) hasSnapshots(v volume) bool {
	return slices.ContainsFunc(l.volumes, func(s volume) bool { return s.Origin == v.Name })
}

// listings numbers the runs of lvs, so that concurrent callers can share one result.
type listings struct {
	started       atomic.Uint64
	highestThinID atomic.Int64 // highest thin device ID in the last listing
	// finished and last are the number and the result of the last successful listing. The lock
	// "list volumes" guards both.
	finished uint64
	last     listing
}

// listVolumes lists the volume group. Concurrent callers share a run of lvs, but never one that
// started before their call. It fails unless the pool has the expected ownership tag.
func (o *op) listVolumes() (listing, error) {
	seq := o.listings.started.Load() + 1
	return calls.Do(o.ctx, &o.calls, "list volumes", func() (listing, error) {
		if o.listings.finished >= seq {
			return o.listings.last, nil
		}
		seq := o.listings.started.Add(1)
		columns := volumeColumns
		if o.isThick() {
			columns = thickColumns
		}
		volumes, err := queryLVMReport[volume](o, "lvs", columns, o.group, func(v volume) int64 { return int64(v.Missing) })
		if err != nil {
			return listing{}, err
		}
		// lvs prints one row for each segment of a volume, in the order that lvm.conf specifies.
		slices.SortStableFunc(volumes, func(a, b volume) int { return cmp.Compare(a.Name, b.Name) })
		volumes = slices.CompactFunc(volumes, func(a, b volume) bool { return a.Name == b.Name })
		highest := number(0)
		for i := range volumes {
			volumes[i].tags, volumes[i].hasFileSystem = parseTags(volumes[i].Tags), o.files != nil
			volumes[i].setDeviceAndAllocatedSize()
			highest = max(highest, volumes[i].Thin)
		}
		o.listings.highestThinID.Store(int64(highest))
		all := listing{volumes: volumes}
		if err := o.checkPoolTag(&all); err != nil {
			return listing{}, err
		}
		o.listings.finished, o.listings.last = seq, all
		return all, nil
	})
}

func (o *op) checkPoolTag(all *listing) error {
	if o.isThick() {
		return o.checkVolumeGroupOwnerTag(all)
	}
	pool := all.findVolume(o.thin)
	if pool == nil {
		return fmt.Errorf("thin pool %s does not exist: %w", o.lvPath(o.thin), cairn.ErrUnavailable)
	}
	if err := o.checkPoolOwnerTag(pool.tags["pool"]); err != nil {
		return fmt.Errorf("thin pool %s: %w", o.lvPath(o.thin), err)
	}
	return nil
}

// queryThinPool returns the usage and health of the thin pool, as the kernel reports them.
func (o *op) queryThinPool() (thinPool, error) {
	pools, err := queryLVMReport[thinPool](o, "lvs", poolColumns, o.lvPath(o.thin), func(p thinPool) int64 { return int64(p.Missing) })
	if errors.Is(err, errVolumeNotFound) || err == nil && len(pools) != 1 {
		return thinPool{}, fmt.Errorf("is missing; create it with: lvcreate --type thin-pool -l 90%%FREE -n %s %s: %w", o.thin, o.group, cairn.ErrUnavailable)
	}
	if err != nil {
		return thinPool{}, err
	}
	pool := pools[0]
	pool.tags = parseTags(pool.Tags)
	return pool, nil
}

// asJSON requests a JSON report with errors on stderr. By default, the LVM of Debian 13 puts errors
// into the report. The other settings override those of lvm.conf that change the JSON.
var asJSON = []string{
	"--config", `log/report_command_log=0 log/prefix="" report/prefixes=0 report/list_item_separator="," report/binary_values_as_numeric=0`,
	"--reportformat", "json",
}

// queryLVMReport runs lvs or vgs and returns the rows. If a disk is missing, it rediscovers the
// disks and retries once, because their names may have changed. It fails if the pool needs the disk.
func queryLVMReport[T any](o *op, lister, columns, target string, missing func(T) int64) ([]T, error) {
	rows, missingDisks, err := queryLVMReportOnce(o, lister, columns, target, missing)
	if (missingDisks > 0 || errors.Is(err, errNoGroup)) && o.disks.dropDiscoveredDisks() {
		rows, missingDisks, err = queryLVMReportOnce(o, lister, columns, target, missing)
	}
	if err != nil {
		return nil, err
	}
	if o.lacksDisks.Store(missingDisks > 0); missingDisks > 0 {
		err = o.checkUsableWithout(missingDisks)
	}
	return rows, err
}

func queryLVMReportOnce[T any](o *op, lister, columns, target string, missing func(T) int64, options ...string) (rows []T, missingDisks int64, err error) {
	deviceArgs, err := o.disks.devicesArgsForVolumeGroup(o)
	if err != nil {
		return nil, 0, err
	}
	out, err := o.runTool(tool.Cmd{Name: lister, Args: slices.Concat(deviceArgs, o.addLockSetting(asJSON), options, []string{"--units", "b", "--nosuffix", "-o", columns, target})})
	if err != nil {
		return nil, 0, err
	}
	var parsed struct {
		// Report holds the rows under the key "lv" in the output of lvs, and under "vg" in the
		// output of vgs.
		Report []map[string][]T `json:"report"`
	}
	if err := json.Unmarshal(out, &parsed); err != nil || len(parsed.Report) != 1 {
		return nil, 0, fmt.Errorf("%s: want a report as JSON, not %.100q: %w", lister, out, errors.Join(err, cairn.ErrCorrupt))
	}
	rows = parsed.Report[0][strings.TrimSuffix(lister, "s")]
	for _, row := range rows {
		missingDisks = max(missingDisks, missing(row))
	}
	return rows, missingDisks, nil
}

// setTags changes Cairn tags with one command: "name=value" sets a tag, and "name=" removes it. It
// runs no command if nothing would change.
func (o *op) setTags(v *volume, changes ...string) error {
	var args []string
	for _, change := range changes {
		name, value, _ := strings.Cut(change, "=")
		old, had := v.tags[name]
		if had == (value != "") && old == value {
			continue
		}
		if had {
			args = append(args, "--deltag", tagPrefix+name+"="+old)
		}
		if value != "" {
			args = append(args, "--addtag", tagPrefix+change)
		}
	}
	if len(args) == 0 {
		return nil
	}
	if err := o.runLVM("lvchange", append(args, o.lvPath(v.Name))...); err != nil {
		return err
	}
	// Copy the tags before changing them, because other calls share the listing that owns the map.
	v.tags = maps.Clone(v.tags)
	for _, change := range changes {
		name, value, _ := strings.Cut(change, "=")
		if v.tags[name] = value; value == "" {
			delete(v.tags, name)
		}
	}
	return nil
}
