package lvmsim

import (
	"cmp"
	"regexp"
	"slices"

	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// Cells locates the parts of LVM's output that vary between runs: disk UUIDs, device numbers, and
// the metadata usage of a thin pool, which depends on how its tree has grown. It is meant for
// transcript.Names.
func Cells(_ []string, output string) []transcript.Cell {
	var cells []transcript.Cell
	for _, variable := range []struct {
		pattern *regexp.Regexp
		form    string
	}{{metadataPercent, emptyMetadata}, {device, "0"}, {uuid, "UUID-%d"}} {
		for _, at := range variable.pattern.FindAllStringSubmatchIndex(output, -1) {
			cells = append(cells, transcript.Cell{Start: at[2], End: at[3], Form: variable.form})
		}
	}
	slices.SortFunc(cells, func(a, b transcript.Cell) int { return cmp.Compare(a.Start, b.Start) })
	return cells
}

var (
	metadataPercent = regexp.MustCompile(`"metadata_percent":"(1\d\.\d\d)"`)
	device          = regexp.MustCompile(`\(253:(\d+)\)`)
	uuid            = regexp.MustCompile(`\b(\w{6}(?:-\w{4}){5}-\w{6})\b`)
)

// emptyMetadata is the metadata usage, in percent, of a small and nearly empty thin pool.
const emptyMetadata = "11.00"
