package lvmsim

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// lvs simulates lvs, with JSON output and sizes in bytes.
func (l *LVM) lvs(run *call) error {
	if !run.hasOptionValue("--reportformat", "json") || !run.hasOptionValue("--units", "b") || len(run.options["--nosuffix"]) == 0 || len(run.args) != 1 {
		return notSimulatedError("%s", run.cmd)
	}
	var rows []string
	row := func(v *volume) error {
		columns, segments := strings.Split(run.optionValue("-o"), ","), []string{""}
		if v.thick != nil && slices.ContainsFunc(columns, func(c string) bool { return c == "thin_id" || c == "seg_pe_ranges" }) {
			segments = l.formatSegments(v.thick.extents) // With these columns, lvs prints one row per segment.
		}
		for _, segment := range segments {
			fields := make([]string, len(columns))
			for i, column := range columns {
				value, err := l.volumeColumnValue(run, v, column)
				if column == "seg_pe_ranges" && v.thick != nil {
					value, err = segment, nil
				}
				if err != nil {
					return err
				}
				fields[i] = fmt.Sprintf("%q:%q", column, value)
			}
			rows = append(rows, "{"+strings.Join(fields, ", ")+"}")
		}
		return nil
	}
	var err error
	if strings.Contains(run.args[0], "/") {
		err = l.forEachNamedVolume(run, row)
	} else if err = l.findVolumeGroup(run, run.args[0]); err == nil {
		for _, v := range slices.SortedFunc(slices.Values(l.volumes), func(a, b *volume) int { return cmp.Compare(a.name, b.name) }) {
			if v.name == "" {
				continue
			}
			if err := row(v); err != nil {
				return err
			}
		}
	}
	run.printReport("lv", rows)
	return err
}

func (l *LVM) vgs(run *call) error {
	if !run.hasOptionValue("--reportformat", "json") || !run.hasOptionValue("--units", "b") || len(run.options["--nosuffix"]) == 0 || len(run.args) != 1 {
		return notSimulatedError("%s", run.cmd)
	}
	var rows []string
	err := l.findVolumeGroup(run, run.args[0])
	if err == nil {
		fields := strings.Split(run.optionValue("-o"), ",")
		for i, column := range fields {
			value, ok := l.volumeGroupColumnValue(run, column)
			if !ok {
				return notSimulatedError("column %s of the volume group", column)
			}
			fields[i] = fmt.Sprintf("%q:%q", column, value)
		}
		rows = append(rows, "{"+strings.Join(fields, ", ")+"}")
	}
	run.printReport("vg", rows)
	return err
}

// volumeGroupColumnValue returns the value of a volume group column of vgs or lvs.
func (l *LVM) volumeGroupColumnValue(run *call, name string) (value string, ok bool) {
	switch name {
	case "vg_extent_size":
		return strconv.Itoa(extent), true
	case "vg_missing_pv_count":
		return strconv.Itoa(run.missing), true
	case "vg_tags":
		return strings.Join(l.group.Tags, ","), true
	case "vg_mda_size":
		return strconv.Itoa(groupMetadataSize), true
	case "vg_mda_free":
		return strconv.Itoa(groupMetadataFree * (100 - l.faults.groupMetadata) / 100), true
	case "vg_free":
		return strconv.Itoa(len(l.freeExtents()) * extent), true
	}
	return "", false
}

// pvs simulates pvs. It lists the given disks that belong to the volume group, and each missing
// disk as "[unknown]".
func (l *LVM) pvs(run *call) error {
	if !run.hasOptionValue("--reportformat", "json") || !run.hasOptionValue("-o", "pv_name,vg_name") || len(run.args) > 0 {
		return notSimulatedError("%s", run.cmd)
	}
	var rows []string
	if err := l.findVolumeGroup(run, l.group.Name); err == nil {
		for _, disk := range append(slices.Sorted(slices.Values(run.presentDisks)), slices.Repeat([]string{"[unknown]"}, run.missing)...) {
			rows = append(rows, fmt.Sprintf(`{"pv_name":%q, "vg_name":%q}`, disk, l.group.Name))
		}
	}
	run.printReport("pv", rows)
	return nil
}

// printReport writes a JSON report to stdout.
func (c *call) printReport(section string, rows []string) {
	fmt.Fprintf(&c.stdout, "  {\n      \"report\": [\n          {\n              %q: [\n", section)
	for i, row := range rows {
		end := ","
		if i == len(rows)-1 {
			end = ""
		}
		fmt.Fprintf(&c.stdout, "                  %s%s\n", row, end)
	}
	c.stdout.WriteString("              ]\n          }\n      ]\n  }\n")
}

// volumeColumnValue returns the value of an lvs column for a volume.
func (l *LVM) volumeColumnValue(run *call, v *volume, name string) (string, error) {
	if value, ok := l.volumeGroupColumnValue(run, name); ok {
		return value, nil
	}
	switch name {
	case "lv_name":
		return v.name, nil
	case "lv_size":
		return strconv.FormatInt(v.size, 10), nil
	case "lv_tags":
		return strings.Join(v.tags, ","), nil
	case "zero":
		return "zero", nil
	}
	switch {
	case v.isPool():
		return l.thinPoolColumnValue(run, name)
	case v.thick != nil:
		return l.thickVolumeColumnValue(v, name)
	}
	switch name {
	case "lv_path":
		return l.devicePath(v.name), nil
	case "pool_lv":
		return l.volumes[0].name, nil
	case "origin":
		if v.origin == nil {
			return "", nil
		}
		return v.origin.name, nil
	case "thin_id":
		return strconv.Itoa(v.thinID), nil
	case "metadata_percent", "lv_when_full", "origin_size":
		return "", nil
	case "lv_permissions":
		if v.readOnly {
			return "read-only", nil
		}
		return "writeable", nil
	case "lv_layout":
		return "thin,sparse", nil
	case "lv_role":
		return "public", nil
	case "lv_health_status":
		if run.missing == 0 {
			return "", nil
		}
	case "data_percent":
		if !v.active {
			return "", nil
		}
		found, err := l.hashAllocatedBlocks(v)
		return formatPercent(len(found), int(v.size/chunk)), err
	}
	return "", notSimulatedError("column %s of %s", name, v.name)
}

// thinPoolColumnValue returns the value of an lvs column that is specific to the thin pool.
func (l *LVM) thinPoolColumnValue(run *call, name string) (string, error) {
	switch name {
	case "lv_path", "pool_lv", "origin", "thin_id", "origin_size":
		return "", nil
	case "lv_permissions":
		return "writeable", nil
	case "lv_layout":
		return "thin,pool", nil
	case "lv_role":
		return "private", nil
	case "lv_when_full":
		return "error", nil
	case "metadata_percent":
		if l.faults.metadata > 0 {
			return fmt.Sprintf("%.2f", l.faults.metadata), nil
		}
		return emptyMetadata, nil
	case "data_percent", "lv_health_status":
		used, full, err := l.poolUsage()
		switch {
		case name == "data_percent":
			return used, err
		case run.missing > 0:
			return "partial", err
		case full:
			return "out_of_data", err
		}
		return "", err
	}
	return "", notSimulatedError("column %s of the thin pool", name)
}
