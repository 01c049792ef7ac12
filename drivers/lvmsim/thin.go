package lvmsim

import (
	"fmt"
	"hash/maphash"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// thinPool is what the kernel knows of the thin pool.
type thinPool struct {
	transaction int // volumes that were made or removed
	snapshots   int // that were cut
	full        bool
	reserved    map[int]blocks // the metadata snapshot: the blocks of each volume by its number; nil if there is none
}

// blocks are the parts of a volume that hold data, by number. What is equal is one and the same block.
type blocks map[int64]block

type block struct {
	family int
	data   uint64 // a hash
}

// blocks reads a volume.
func (l *LVM) blocks(v *volume) (blocks, error) {
	f, err := os.Open(v.file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	found := make(blocks)
	buffer := make([]byte, chunk)
	err = tree.Extents(f, v.size, func(start, end int64) error {
		for n := start / chunk; n*chunk < end; n++ {
			if _, ok := found[n]; ok {
				continue
			}
			if _, err := f.ReadAt(buffer, n*chunk); err != nil {
				return err
			}
			found[n] = block{v.family, maphash.Bytes(l.key, buffer)}
		}
		return nil
	}, func() error { return nil })
	return found, err
}

// usage is how full the thin pool is, in percent. full says that it had no room for something that was written, and has none since.
func (l *LVM) usage() (used string, full bool, err error) {
	type placed struct {
		number int64
		block
	}
	taken := make(map[placed]bool)
	for _, v := range l.volumes[1:] {
		if v.thick != nil {
			continue
		}
		found, err := l.blocks(v)
		if err != nil {
			return "", false, err
		}
		for n, b := range found {
			taken[placed{n, b}] = true
		}
	}
	all := int(l.volumes[0].size / chunk)
	l.thin.full = len(taken) > all || l.thin.full && len(taken) == all
	return percent(min(len(taken), all), all), l.thin.full, nil
}

// percent is a part of a whole as LVM writes it: never 0 while there is anything, never 100 while there is room.
func percent(part, whole int) string {
	n := float64(part) * 100 / float64(whole)
	if part > 0 && part < whole {
		n = min(99.99, max(0.01, n))
	}
	return fmt.Sprintf("%.2f", n)
}

// message is dmsetup message, about the metadata snapshot of the thin pool.
func (l *LVM) message(run *call) error {
	if len(run.args) != 4 || run.args[0] != "message" || run.args[2] != "0" {
		return unknown("%s", run.cmd)
	}
	refused := func(why string) error {
		return &failure{text: fmt.Sprintf("device-mapper: message ioctl on %s  failed: %s\nCommand failed.\n", run.args[1], why), code: 1}
	}
	switch what := run.args[3]; {
	case run.args[1] != l.mapped("-tpool"):
		return refused("No such device or address")
	case what == "reserve_metadata_snap" && l.thin.reserved != nil:
		return refused("Device or resource busy")
	case what == "reserve_metadata_snap":
		all := make(map[int]blocks)
		for _, v := range l.volumes[1:] {
			var err error
			if all[v.thin], err = l.blocks(v); err != nil {
				return err
			}
		}
		l.thin.reserved = all
	case what == "release_metadata_snap" && l.thin.reserved == nil:
		return refused("Invalid argument")
	case what == "release_metadata_snap":
		l.thin.reserved = nil
	default:
		return l.discard(run, refused)
	}
	return nil
}

// mapped is the name of a device of the thin pool, as the device mapper has it.
func (l *LVM) mapped(part string) string {
	double := func(name string) string { return strings.ReplaceAll(name, "-", "--") }
	return double(l.group.Name) + "-" + double(l.volumes[0].name) + part
}

const deltaUsage = `Usage: thin_delta [options] <device or file>
Options:
  {--thin1, --snap1}
  {--thin2, --snap2}
  {-m, --metadata-snap} [block#]
  {--verbose}
  {-h|--help}
  {-V|--version}
`

// delta is thin_delta, on the metadata snapshot.
func (l *LVM) delta(run *call) error {
	if slices.Equal(run.cmd.Args, []string{"-V"}) {
		run.stdout.WriteString("0.9.0\n")
		return nil
	}
	if len(run.options["-m"]) != 1 || !slices.Equal(run.args, []string{filepath.Join("/dev/mapper", l.mapped("_tmeta"))}) {
		return unknown("%s", run.cmd)
	}
	if l.thin.reserved == nil {
		return &failure{text: "no current metadata snap\n" + deltaUsage, code: 1}
	}
	var sides [2]blocks
	for i, option := range []string{"--thin1", "--thin2"} {
		id, err := strconv.Atoi(run.value(option))
		if err != nil {
			return unknown("%s", run.cmd)
		}
		if sides[i] = l.thin.reserved[id]; sides[i] == nil {
			return &failure{text: fmt.Sprintf("Unable to find mapping tree for snap%d (%d)\n%s", i+1, id, deltaUsage), code: 1}
		}
	}
	fmt.Fprintf(&run.stdout, "<superblock uuid=\"\" time=\"%d\" transaction=\"%d\" data_block_size=\"%d\" nr_data_blocks=\"0\">\n", l.thin.snapshots, l.thin.transaction, chunk/512)
	fmt.Fprintf(&run.stdout, "  <diff left=\"%s\" right=\"%s\">\n", run.value("--thin1"), run.value("--thin2"))
	for _, r := range compare(sides[0], sides[1]) {
		fmt.Fprintf(&run.stdout, "    <%s begin=\"%d\" length=\"%d\"/>\n", r.is, r.begin, r.length)
	}
	run.stdout.WriteString("  </diff>\n</superblock>\n")
	return nil
}

// difference is a range of blocks that are the same or not in two volumes.
type difference struct {
	is            string
	begin, length int64
}

func compare(left, right blocks) []difference {
	both := maps.Clone(left)
	maps.Copy(both, right)
	var all []difference
	for _, n := range slices.Sorted(maps.Keys(both)) {
		a, onLeft := left[n]
		b, onRight := right[n]
		is := "different"
		switch {
		case !onRight:
			is = "left_only"
		case !onLeft:
			is = "right_only"
		case a == b:
			is = "same"
		}
		if last := len(all) - 1; last >= 0 && all[last].is == is && all[last].begin+all[last].length == n {
			all[last].length++
		} else {
			all = append(all, difference{is, n, 1})
		}
	}
	return all
}
