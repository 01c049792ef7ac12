package sim

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// Cells locates the values in zfs and zpool output that differ between runs: GUIDs, transaction
// groups, times, resume tokens, and sizes that depend on block layout. Each cell has a normalized
// form; sizes are rounded to MiB. Use it as transcript.Names.Cells.
func Cells(argv []string, output string) []transcript.Cell {
	if len(argv) < 2 || argv[0] != "zfs" && argv[0] != "zpool" {
		return nil
	}
	var cells []transcript.Cell
	for _, at := range tokenPattern.FindAllStringIndex(output, -1) {
		cells = append(cells, transcript.Cell{Start: at[0], End: at[1], Form: "1-token-%d"})
	}
	for _, at := range resumeFieldPattern.FindAllStringSubmatchIndex(output, -1) {
		cells = append(cells, transcript.Cell{Start: at[2], End: at[3], Form: "0x1"})
	}
	for _, at := range sourceGUID.FindAllStringSubmatchIndex(output, -1) {
		cells = append(cells, transcript.Cell{Start: at[2], End: at[3], Form: "GUID"})
	}
	columns := outputColumns(argv)
	start := 0
	for line := range strings.Lines(output) {
		cells = append(cells, findCellsInLine(columns, start, strings.TrimSuffix(line, "\n"))...)
		start += len(line)
	}
	slices.SortFunc(cells, func(a, b transcript.Cell) int { return cmp.Compare(a.Start, b.Start) })
	return cells
}

var (
	tokenPattern       = regexp.MustCompile(`\b1-[0-9a-f]{6,}-[0-9a-f]+-[0-9a-f]{32,}`)
	resumeFieldPattern = regexp.MustCompile(`\t(?:fromguid|object|offset|bytes|toguid) = (0x[0-9a-f]+)\n`)
	sourceGUID         = regexp.MustCompile(`incremental source (0x[0-9a-f]+) no longer`)
)

// outputColumns returns the ZFS property name for each column of a command's output. The name
// "value" is a placeholder: the property is then named in another column of the same line.
func outputColumns(argv []string) []string {
	fields := map[string]string{
		"zfs get": "name,property,value,source", "zpool get": "name,property,value,source",
		"zfs list": "name,used,available,referenced,mountpoint", "zfs holds": "name,tag,creation", "zfs send": "kind,name,estimate",
	}[argv[0]+" "+argv[1]]
	at := slices.IndexFunc(argv, func(arg string) bool { return arg == "-o" || arg == "-Hpo" || arg == "-Ho" })
	if at >= 0 && at+1 < len(argv) && (argv[1] == "list" || argv[1] == "get") {
		fields = argv[at+1]
	}
	columns := strings.Split(fields, ",")
	if argv[1] == "get" && !slices.Contains(columns, "property") {
		// Without a property column, the command must have requested a single property.
		for i, column := range columns {
			if column == "value" {
				columns[i] = requestedProperty(argv, at)
			}
		}
	}
	if argv[1] == "send" && slices.ContainsFunc(argv, func(arg string) bool { return strings.HasPrefix(arg, "-") && strings.Contains(arg, "i") }) {
		columns = []string{"kind", "base", "name", "estimate"}
	}
	return columns
}

// requestedProperty returns the first positional argument of a get command. columns is the index of
// -o in argv.
func requestedProperty(argv []string, columns int) string {
	for i, arg := range argv[2:] {
		if !strings.HasPrefix(arg, "-") && i+2 != columns+1 && !optionTakesValue(argv[i+1]) {
			return arg
		}
	}
	return ""
}

func optionTakesValue(option string) bool { return option == "-t" || option == "-d" || option == "-s" }

func findCellsInLine(columns []string, start int, line string) []transcript.Cell {
	fields := strings.Split(line, "\t")
	if fields[0] == "size" && len(fields) == 2 { // This is the summary line of a dry-run send.
		columns = []string{"kind", "estimate"}
	}
	if len(columns) < len(fields) {
		return nil
	}
	var cells []transcript.Cell
	for i, field := range fields {
		column := columns[i]
		if column == "value" {
			column = fields[slices.Index(columns, "property")]
		}
		if form := placeholderForValue(column, field); form != "" {
			cells = append(cells, transcript.Cell{Start: start, End: start + len(field), Form: form})
		}
		start += len(field) + 1
	}
	return cells
}

// placeholderForValue returns the placeholder for a property value, or "" if the value is the same
// in every run.
func placeholderForValue(name, value string) string {
	n, err := strconv.ParseUint(value, 10, 64)
	switch {
	case name == "creation" && value != "-":
		return "1700000000"
	case err != nil:
		return ""
	case name == "createtxg" && n == 1:
		// The root of a zpool always has 1. A placeholder would also replace arguments, as in "-d 1".
		return ""
	case name == "guid":
		return "9000000000000000%d"
	case name == "createtxg" || name == "objsetid":
		return "10%d"
	case name == "estimate" || name == "free" || name == "size" || name == "allocated" || isAllocationDependentSize(name):
		return strconv.FormatUint((n+1<<19)>>20<<20, 10)
	}
	return ""
}

// isAllocationDependentSize reports whether a property is a size that depends on block allocation.
func isAllocationDependentSize(name string) bool {
	return properties[name].unit == blocks || strings.HasPrefix(name, "written@")
}

// SortUnorderedOutput sorts the output of zfs and exportfs whose order depends on a kernel hash
// table: holds, the export table, the datasets listed in an error, and "zfs get all". Use it as
// transcript.Names.Order.
func SortUnorderedOutput(argv []string, output string) string {
	if len(argv) < 2 {
		return output
	}
	all := slices.Collect(strings.Lines(output))
	switch {
	case argv[0] == "exportfs" && argv[1] == "-s", argv[0] == "zfs" && argv[1] == "holds", argv[0] == "zfs" && argv[1] == "get" && slices.Contains(argv, "all"):
		slices.Sort(all)
	case argv[0] == "zfs":
		for i, line := range all {
			if !listHeaderPattern.MatchString(line) {
				continue
			}
			list := all[i+1:]
			if end := slices.IndexFunc(list, func(line string) bool { return strings.Contains(line, "'") }); end >= 0 {
				list = list[:end] // The next error message starts here.
			}
			slices.Sort(list)
		}
	}
	return strings.Join(all, "")
}

var listHeaderPattern = regexp.MustCompile(`^use '-[rR]' to .* the following .*:\n$`)
