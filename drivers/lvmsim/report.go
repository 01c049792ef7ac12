package lvmsim

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// report is lvs, as JSON and in bytes.
func (l *LVM) report(run *call) error {
	if !run.is("--reportformat", "json") || !run.is("--units", "b") || len(run.options["--nosuffix"]) == 0 || len(run.args) != 1 {
		return unknown("%s", run.cmd)
	}
	var rows []string
	row := func(v *volume) error {
		columns, segments := strings.Split(run.value("-o"), ","), []string{""}
		if v.thick != nil && slices.ContainsFunc(columns, func(c string) bool { return c == "thin_id" || c == "seg_pe_ranges" }) {
			segments = l.segments(v.thick.extents) // then there is a row for each
		}
		for _, segment := range segments {
			fields := make([]string, len(columns))
			for i, column := range columns {
				value, err := l.column(run, v, column)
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
		err = l.named(run, row)
	} else if err = l.open(run, run.args[0]); err == nil {
		for _, v := range slices.SortedFunc(slices.Values(l.volumes), func(a, b *volume) int { return cmp.Compare(a.name, b.name) }) {
			if v.name == "" {
				continue
			}
			if err := row(v); err != nil {
				return err
			}
		}
	}
	run.list("lv", rows)
	return err
}

// reportGroup is vgs.
func (l *LVM) reportGroup(run *call) error {
	if !run.is("--reportformat", "json") || !run.is("--units", "b") || len(run.options["--nosuffix"]) == 0 || len(run.args) != 1 {
		return unknown("%s", run.cmd)
	}
	var rows []string
	err := l.open(run, run.args[0])
	if err == nil {
		fields := strings.Split(run.value("-o"), ",")
		for i, column := range fields {
			value, ok := l.groupColumn(run, column)
			if !ok {
				return unknown("column %s of the volume group", column)
			}
			fields[i] = fmt.Sprintf("%q:%q", column, value)
		}
		rows = append(rows, "{"+strings.Join(fields, ", ")+"}")
	}
	run.list("vg", rows)
	return err
}

// groupColumn is what vgs and lvs say of the volume group.
func (l *LVM) groupColumn(run *call, name string) (value string, ok bool) {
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
		return strconv.Itoa(len(l.free()) * extent), true
	}
	return "", false
}

// reportDisks is pvs: which of the disks that it may read have the volume group. One that this lacks is listed as unknown.
func (l *LVM) reportDisks(run *call) error {
	if !run.is("--reportformat", "json") || !run.is("-o", "pv_name,vg_name") || len(run.args) > 0 {
		return unknown("%s", run.cmd)
	}
	var rows []string
	if err := l.open(run, l.group.Name); err == nil {
		for _, disk := range append(slices.Sorted(slices.Values(run.there)), slices.Repeat([]string{"[unknown]"}, run.missing)...) {
			rows = append(rows, fmt.Sprintf(`{"pv_name":%q, "vg_name":%q}`, disk, l.group.Name))
		}
	}
	run.list("pv", rows)
	return nil
}

// list writes a report.
func (c *call) list(of string, rows []string) {
	fmt.Fprintf(&c.stdout, "  {\n      \"report\": [\n          {\n              %q: [\n", of)
	for i, row := range rows {
		end := ","
		if i == len(rows)-1 {
			end = ""
		}
		fmt.Fprintf(&c.stdout, "                  %s%s\n", row, end)
	}
	c.stdout.WriteString("              ]\n          }\n      ]\n  }\n")
}

// column is what lvs says about a volume.
func (l *LVM) column(run *call, v *volume, name string) (string, error) {
	if value, ok := l.groupColumn(run, name); ok {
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
		return l.poolColumn(run, name)
	case v.thick != nil:
		return l.thickColumn(v, name)
	}
	switch name {
	case "lv_path":
		return l.device(v.name), nil
	case "pool_lv":
		return l.volumes[0].name, nil
	case "origin":
		if v.origin == nil {
			return "", nil
		}
		return v.origin.name, nil
	case "thin_id":
		return strconv.Itoa(v.thin), nil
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
		found, err := l.blocks(v)
		return percent(len(found), int(v.size/chunk)), err
	}
	return "", unknown("column %s of %s", name, v.name)
}

// poolColumn is what lvs says about the thin pool alone.
func (l *LVM) poolColumn(run *call, name string) (string, error) {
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
		used, full, err := l.usage()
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
	return "", unknown("column %s of the thin pool", name)
}
