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

// thinPool holds the kernel's state of the thin pool.
type thinPool struct {
	transaction int // number of volumes created or removed
	snapshots   int // number of snapshots taken
	full        bool
	reserved    map[int]blocks // metadata snapshot: blocks by thin device ID; nil if there is none
}

// blocks holds a volume's allocated blocks by block number. Equal blocks count as shared.
type blocks map[int64]block

type block struct {
	family int
	data   uint64 // hash of the contents
}

// hashAllocatedBlocks hashes the allocated blocks of a volume.
func (l *LVM) hashAllocatedBlocks(v *volume) (blocks, error) {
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

// poolUsage returns the data usage of the thin pool in percent. full reports whether a write
// exceeded the pool's size and no space has been freed since.
func (l *LVM) poolUsage() (used string, full bool, err error) {
	type placed struct {
		number int64
		block
	}
	taken := make(map[placed]bool)
	for _, v := range l.volumes[1:] {
		if v.thick != nil {
			continue
		}
		found, err := l.hashAllocatedBlocks(v)
		if err != nil {
			return "", false, err
		}
		for n, b := range found {
			taken[placed{n, b}] = true
		}
	}
	all := int(l.volumes[0].size / chunk)
	l.thin.full = len(taken) > all || l.thin.full && len(taken) == all
	return formatPercent(min(len(taken), all), all), l.thin.full, nil
}

// formatPercent formats a ratio as LVM does: never 0 unless part is 0, and never 100 while space
// remains.
func formatPercent(part, whole int) string {
	n := float64(part) * 100 / float64(whole)
	if part > 0 && part < whole {
		n = min(99.99, max(0.01, n))
	}
	return fmt.Sprintf("%.2f", n)
}

// dmsetupMessage simulates dmsetup message for the thin pool, mainly to reserve and release its
// metadata snapshot.
func (l *LVM) dmsetupMessage(run *call) error {
	if len(run.args) != 4 || run.args[0] != "message" || run.args[2] != "0" {
		return notSimulatedError("%s", run.cmd)
	}
	reject := func(why string) error {
		return &failure{text: fmt.Sprintf("device-mapper: message ioctl on %s  failed: %s\nCommand failed.\n", run.args[1], why), code: 1}
	}
	switch what := run.args[3]; {
	case run.args[1] != l.poolDeviceMapperName("-tpool"):
		return reject("No such device or address")
	case what == "reserve_metadata_snap" && l.thin.reserved != nil:
		return reject("Device or resource busy")
	case what == "reserve_metadata_snap":
		all := make(map[int]blocks)
		for _, v := range l.volumes[1:] {
			var err error
			if all[v.thinID], err = l.hashAllocatedBlocks(v); err != nil {
				return err
			}
		}
		l.thin.reserved = all
	case what == "release_metadata_snap" && l.thin.reserved == nil:
		return reject("Invalid argument")
	case what == "release_metadata_snap":
		l.thin.reserved = nil
	default:
		return l.deleteThinDevice(run, reject)
	}
	return nil
}

// poolDeviceMapperName returns the device-mapper name of a thin pool component, such as "-tpool".
func (l *LVM) poolDeviceMapperName(part string) string {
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

// thinDelta simulates thin_delta on the metadata snapshot.
func (l *LVM) thinDelta(run *call) error {
	if slices.Equal(run.cmd.Args, []string{"-V"}) {
		run.stdout.WriteString("0.9.0\n")
		return nil
	}
	if len(run.options["-m"]) != 1 || !slices.Equal(run.args, []string{filepath.Join("/dev/mapper", l.poolDeviceMapperName("_tmeta"))}) {
		return notSimulatedError("%s", run.cmd)
	}
	if l.thin.reserved == nil {
		return &failure{text: "no current metadata snap\n" + deltaUsage, code: 1}
	}
	var sides [2]blocks
	for i, option := range []string{"--thin1", "--thin2"} {
		id, err := strconv.Atoi(run.optionValue(option))
		if err != nil {
			return notSimulatedError("%s", run.cmd)
		}
		if sides[i] = l.thin.reserved[id]; sides[i] == nil {
			return &failure{text: fmt.Sprintf("Unable to find mapping tree for snap%d (%d)\n%s", i+1, id, deltaUsage), code: 1}
		}
	}
	fmt.Fprintf(&run.stdout, "<superblock uuid=\"\" time=\"%d\" transaction=\"%d\" data_block_size=\"%d\" nr_data_blocks=\"0\">\n", l.thin.snapshots, l.thin.transaction, chunk/512)
	fmt.Fprintf(&run.stdout, "  <diff left=\"%s\" right=\"%s\">\n", run.optionValue("--thin1"), run.optionValue("--thin2"))
	for _, r := range compareBlocks(sides[0], sides[1]) {
		fmt.Fprintf(&run.stdout, "    <%s begin=\"%d\" length=\"%d\"/>\n", r.kind, r.begin, r.length)
	}
	run.stdout.WriteString("  </diff>\n</superblock>\n")
	return nil
}

// difference is one range of blocks in the output of thin_delta. Its kind says how the two volumes
// compare in that range.
type difference struct {
	kind          string
	begin, length int64
}

func compareBlocks(left, right blocks) []difference {
	both := maps.Clone(left)
	maps.Copy(both, right)
	var all []difference
	for _, n := range slices.Sorted(maps.Keys(both)) {
		a, onLeft := left[n]
		b, onRight := right[n]
		kind := "different"
		switch {
		case !onRight:
			kind = "left_only"
		case !onLeft:
			kind = "right_only"
		case a == b:
			kind = "same"
		}
		if last := len(all) - 1; last >= 0 && all[last].kind == kind && all[last].begin+all[last].length == n {
			all[last].length++
		} else {
			all = append(all, difference{kind, n, 1})
		}
	}
	return all
}
