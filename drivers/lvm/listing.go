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

// What is asked of all logical volumes at once is in the metadata of the volume group. What only the kernel knows would be asked of each
// device, and is asked of the thin pool alone.
const (
	volumeColumns = "lv_name,lv_size,lv_tags,lv_path,pool_lv,origin,thin_id,vg_extent_size,vg_missing_pv_count"
	// thickColumns are what thick volumes have besides, and what says whose volume group it is.
	thickColumns = volumeColumns + ",lv_layout,lv_role,lv_permissions,origin_size," + groupColumns
	poolColumns  = "lv_name,lv_size,lv_tags,vg_missing_pv_count,data_percent,metadata_percent,lv_health_status,lv_when_full,zero," + metadataColumns
)

// volume is a logical volume as lvs lists it.
type volume struct {
	Name    string `json:"lv_name"`
	Size    number `json:"lv_size"`
	Tags    string `json:"lv_tags"`
	Path    string `json:"lv_path"` // of its device, which is there while it is active
	Pool    string `json:"pool_lv"`
	Origin  string `json:"origin"`
	Thin    number `json:"thin_id"`
	Extent  number `json:"vg_extent_size"`
	Missing number `json:"vg_missing_pv_count"`
	thick

	tags  map[string]string // those of ours, without their prefix
	files bool              // it has, or is to have, a file system
}

// thinPool is the logical volume of the pool itself.
type thinPool struct {
	volume
	Data     percent `json:"data_percent"` // how full it is
	Metadata percent `json:"metadata_percent"`
	Health   string  `json:"lv_health_status"`
	WhenFull string  `json:"lv_when_full"`
	Zero     string  `json:"zero"`
}

// number and percent are "" in a report where they have no meaning.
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

// tagPrefix begins every tag of ours, such as cairn.epoch=3.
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

// active reports whether the volume has a device.
func (v volume) active() (bool, error) {
	_, err := os.Stat(v.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// number reads a tag that is one; "" is 0.
func (v volume) number(tag string) (uint64, error) {
	n, err := strconv.ParseUint(cmp.Or(v.tags[tag], "0"), 10, 63)
	if err != nil {
		return 0, fmt.Errorf("logical volume %s: tag %s%s=%q is not a number: %w", v.Name, tagPrefix, tag, v.tags[tag], cairn.ErrCorrupt)
	}
	return n, nil
}

// listing is every logical volume of the group at one moment.
type listing struct {
	volumes []volume
	group   group // zero for a thin pool
}

// named returns the volume of that name, or nil.
func (l listing) named(name string) *volume {
	at := slices.IndexFunc(l.volumes, func(v volume) bool { return v.Name == name })
	if at < 0 {
		return nil
	}
	return &l.volumes[at]
}

// hasSnapshots reports whether something in the volume group is a snapshot of v.
func (l listing) hasSnapshots(v volume) bool {
	return slices.ContainsFunc(l.volumes, func(s volume) bool { return s.Origin == v.Name })
}

// listings numbers the listings of a volume group, so that those who wait at the same time share one.
type listings struct {
	begun    atomic.Uint64
	highest  atomic.Int64 // number of a volume in the thin pool, at the last listing
	finished uint64       // the last that succeeded, and what it said; both under the lock "list volumes"
	last     listing
}

// list lists the volume group as it is at some moment after the call, in which the thin pool has shown our mark.
func (o *op) list() (listing, error) {
	turn := o.listings.begun.Load() + 1
	return calls.Do(o.ctx, &o.calls, "list volumes", func() (listing, error) {
		if o.listings.finished >= turn {
			return o.listings.last, nil
		}
		turn := o.listings.begun.Add(1)
		columns := volumeColumns
		if o.isThick() {
			columns = thickColumns
		}
		volumes, err := report[volume](o, "lvs", columns, o.group, func(v volume) int64 { return int64(v.Missing) })
		if err != nil {
			return listing{}, err
		}
		volumes = slices.CompactFunc(volumes, func(a, b volume) bool { return a.Name == b.Name }) // there is a row for each segment
		highest := number(0)
		for i := range volumes {
			volumes[i].tags, volumes[i].files = parseTags(volumes[i].Tags), o.files != nil
			volumes[i].measure()
			highest = max(highest, volumes[i].Thin)
		}
		o.listings.highest.Store(int64(highest))
		all := listing{volumes: volumes}
		if err := o.checkMark(&all); err != nil {
			return listing{}, err
		}
		o.listings.finished, o.listings.last = turn, all
		return all, nil
	})
}

func (o *op) checkMark(all *listing) error {
	if o.isThick() {
		return o.checkGroup(all)
	}
	pool := all.named(o.thin)
	if pool == nil {
		return fmt.Errorf("thin pool %s is not there: %w", o.path(o.thin), cairn.ErrUnavailable)
	}
	if err := o.checkOwner(pool.tags["pool"]); err != nil {
		return fmt.Errorf("thin pool %s: %w", o.path(o.thin), err)
	}
	return nil
}

// lookAtPool asks the kernel how the thin pool is.
func (o *op) lookAtPool() (thinPool, error) {
	pools, err := report[thinPool](o, "lvs", poolColumns, o.path(o.thin), func(p thinPool) int64 { return int64(p.Missing) })
	if errors.Is(err, errGone) || err == nil && len(pools) != 1 {
		return thinPool{}, fmt.Errorf("is missing; create it with: lvcreate --type thin-pool -l 90%%FREE -n %s %s: %w", o.thin, o.group, cairn.ErrUnavailable)
	}
	if err != nil {
		return thinPool{}, err
	}
	pool := pools[0]
	pool.tags = parseTags(pool.Tags)
	return pool, nil
}

// asJSON asks for a report as JSON, with errors on stderr: LVM of Debian 13 would put them into it.
var asJSON = []string{"--config", "log/report_command_log=0", "--reportformat", "json"}

// report runs lvs or vgs. When a disk is missing it looks for the disks again, for they may have other names by now.
func report[T any](o *op, lister, columns, of string, missing func(T) int64) ([]T, error) {
	rows, lost, err := reportOnce(o, lister, columns, of, missing)
	if (lost > 0 || errors.Is(err, errNoGroup)) && o.disks.forget() {
		rows, lost, err = reportOnce(o, lister, columns, of, missing)
	}
	if err == nil && lost > 0 {
		err = fmt.Errorf("volume group %s: %d of its disks are missing: %w", o.group, lost, cairn.ErrUnavailable)
	}
	return rows, err
}

func reportOnce[T any](o *op, lister, columns, of string, missing func(T) int64) (rows []T, lost int64, err error) {
	on, err := o.disks.of(o)
	if err != nil {
		return nil, 0, err
	}
	out, err := o.run(tool.Cmd{Name: lister, Args: slices.Concat(on, asJSON, []string{"--units", "b", "--nosuffix", "-o", columns, of})})
	if err != nil {
		return nil, 0, err
	}
	var said struct {
		Report []map[string][]T `json:"report"` // "lv" of lvs, "vg" of vgs
	}
	if err := json.Unmarshal(out, &said); err != nil || len(said.Report) != 1 {
		return nil, 0, fmt.Errorf("%s: want a report as JSON, not %.100q: %w", lister, out, errors.Join(err, cairn.ErrCorrupt))
	}
	rows = said.Report[0][strings.TrimSuffix(lister, "s")]
	for _, row := range rows {
		lost = max(lost, missing(row))
	}
	return rows, lost, nil
}

// retag changes tags of ours with one command: "name=value", and "name=" for none. A volume that has them already is left alone.
func (o *op) retag(v *volume, changes ...string) error {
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
	if err := o.change("lvchange", append(args, o.path(v.Name))...); err != nil {
		return err
	}
	v.tags = maps.Clone(v.tags) // others have the same listing
	for _, change := range changes {
		name, value, _ := strings.Cut(change, "=")
		if v.tags[name] = value; value == "" {
			delete(v.tags, name)
		}
	}
	return nil
}
