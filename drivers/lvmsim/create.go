package lvmsim

import (
	"fmt"
	"slices"
	"strings"
)

// lvcreate simulates lvcreate, for thin and thick volumes and snapshots.
func (l *LVM) lvcreate(run *call) error {
	name := run.optionValue("-n")
	if err := checkName(name); err != nil {
		return err
	}
	if err := checkTags(run.options["--addtag"]); err != nil {
		return err
	}
	if len(run.args) != 1 || run.optionValue("-p") == "" && len(run.options["-s"]) > 0 {
		return notSimulatedError("%s", run.cmd)
	}
	created := &volume{name: name, tags: slices.Clone(run.options["--addtag"]), readOnly: run.hasOptionValue("-p", "r"), skipActivation: run.hasOptionValue("-k", "y")}
	created.updateTags(nil, nil)
	if len(run.options["-L"]) > 0 {
		return l.lvcreateThick(run, created)
	}
	prepare := l.prepareThinVolume
	if len(run.options["-s"]) > 0 {
		prepare = l.prepareThinSnapshot
	}
	if err := prepare(run, created); err != nil {
		return err
	}
	if l.findVolume(name) != nil {
		return l.alreadyExistsError(name)
	}
	if err := l.addThinVolume(run, created); err != nil {
		return err
	}
	l.warnIfOverprovisioned(run)
	run.printLine("Logical volume %q created.", name)
	return nil
}

// addThinVolume adds a volume to the thin pool. It activates the volume, unless KillNext has
// scheduled this lvcreate to be killed.
func (l *LVM) addThinVolume(run *call, created *volume) error {
	pool := l.group.Name + "/" + l.volumes[0].name
	if err := l.checkPoolSpace(pool); err != nil {
		return err
	}
	if err := l.completeKilledLVCreate("Failed to suspend " + pool + " with queued messages."); err != nil {
		return err
	}
	for _, v := range l.volumes {
		created.thinID = max(created.thinID, v.thinID+1)
	}
	created.family = l.thin.transaction + 1
	if created.origin != nil {
		created.family = created.origin.family
		l.thin.snapshots++
	}
	var err error
	if created.file, err = l.createBackingFile(created.size, created.origin); err != nil {
		return err
	}
	l.volumes = append(l.volumes, created)
	l.thin.transaction++
	if l.faults.kill != Whole {
		created.killedAt, l.faults.kill = l.faults.kill, Whole
		return simulateKilledCreate(run.cmd, created)
	}
	if created.skipActivation {
		return nil
	}
	return l.activate(created)
}

// checkPoolSpace rejects new volumes if the thin pool's data or metadata is full.
func (l *LVM) checkPoolSpace(pool string) error {
	_, full, err := l.poolUsage()
	var why []string
	if full {
		why = append(why, "WARNING: Thin pool "+pool+" is out of data space.")
	}
	if l.faults.metadata >= metadataLimitPercent {
		why = append(why, fmt.Sprintf("WARNING: Remaining free space in metadata of thin pool %s is too low (%.2f%% >= %.2f%%). Resize is recommended.", pool, l.faults.metadata, metadataLimitPercent))
	}
	if err != nil || len(why) == 0 {
		return err
	}
	return newCommandError(append(why, "Cannot create new thin volume, free space in thin pool "+pool+" reached threshold.")...)
}

// prepareThinVolume validates the arguments for an empty thin volume and sets its size.
func (l *LVM) prepareThinVolume(run *call, created *volume) error {
	size, err := parseSize("--virtualsize", run.optionValue("-V"))
	if err != nil {
		return err
	}
	if !run.hasOptionValue("-W", "n") || run.optionValue("-k")+run.optionValue("-p") != "" {
		return notSimulatedError("%s", run.cmd)
	}
	if err := l.findGroupWithAllDisks(run, run.args[0]); err != nil {
		return err
	}
	switch pool := l.findVolume(run.optionValue("--thinpool")); {
	case pool == nil:
		return newCommandError(fmt.Sprintf("Pool %s not found in Volume group %s.", run.optionValue("--thinpool"), l.group.Name))
	case !pool.isPool():
		return newCommandError(fmt.Sprintf("Logical volume %s/%s is not a thin pool.", l.group.Name, pool.name))
	}
	if created.size = roundToExtents(size); created.size > size {
		run.printLine("Rounding up size to full physical extent %s", formatSize(created.size))
	}
	return nil
}

// prepareThinSnapshot validates the arguments for a thin snapshot and sets its size and origin.
func (l *LVM) prepareThinSnapshot(run *call, created *volume) error {
	group, name, _ := strings.Cut(run.args[0], "/")
	if err := l.findGroupWithAllDisks(run, group); err != nil {
		return err
	}
	origin := l.findVolume(name)
	switch {
	case origin == nil:
		return newCommandError(fmt.Sprintf("Snapshot origin LV %s not found in Volume group %s.", name, group))
	case origin.isPool() || run.optionValue("-V")+run.optionValue("--thinpool")+run.optionValue("-W") != "":
		return notSimulatedError("%s", run.cmd)
	}
	created.size, created.origin = origin.size, origin
	return nil
}

func (l *LVM) alreadyExistsError(name string) error {
	return newCommandError(fmt.Sprintf("Logical Volume %q already exists in volume group %q", name, l.group.Name))
}

// Prefixes and substrings that LVM forbids in the names of logical volumes.
var (
	reservedPrefixes = []string{"pvmove", "snapshot"}
	reservedParts    = strings.Fields("_cdata _cmeta _corig _cpool _cvol _wcorig _mimage _mlog _rimage _rmeta _tdata _tmeta _vdata _imeta _iorig _pmspare _vorigin")
)

func checkName(name string) error {
	const help = "Run `lvcreate --help' for more information."
	for _, reserved := range reservedPrefixes {
		if strings.HasPrefix(name, reserved) {
			return newUsageError(fmt.Sprintf("Names starting %q are reserved. Please choose a different LV name.", reserved), help)
		}
	}
	for _, reserved := range reservedParts {
		if strings.Contains(name, reserved) {
			return newUsageError(fmt.Sprintf("Names including %q are reserved. Please choose a different LV name.", reserved), help)
		}
	}
	if strings.HasPrefix(name, "-") || strings.Contains(name, " ") {
		return newUsageError(fmt.Sprintf("Logical volume name %q is invalid.", name), help)
	}
	if strings.Trim(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_+.-") != "" || strings.Trim(name, ".") == "" || len(name) > 100 {
		return notSimulatedError("the name %q", name)
	}
	return nil
}

// roundToExtents rounds size up to a multiple of the extent size.
func roundToExtents(size int64) int64 { return (size + extent - 1) / extent * extent }

// warnIfOverprovisioned prints LVM's warnings if the thin volumes together are larger than the
// pool.
func (l *LVM) warnIfOverprovisioned(run *call) {
	var sum int64
	for _, v := range l.volumes[1:] {
		if v.thick == nil {
			sum += v.size
		}
	}
	pool := l.volumes[0]
	if sum <= pool.size {
		return
	}
	beyond, limit := "", pool.size
	// Two extents hold the pool's metadata and its spare for repairs.
	if free := l.group.Size - pool.size - 2*extent; sum > l.group.Size {
		beyond, limit = " and the size of whole volume group", l.group.Size
	} else if sum > free {
		beyond, limit = " and the amount of free space in volume group", free
	}
	run.printWarning("WARNING: Sum of all thin volume sizes (%s) exceeds the size of thin pool %s/%s%s (%s).", formatSize(sum), l.group.Name, pool.name, beyond, formatSize(limit))
	run.printLine("WARNING: You have not turned on protection against thin pools running out of space.")
	run.printLine("WARNING: Set activation/thin_pool_autoextend_threshold below 100 to trigger automatic extension of thin pools before they get full.")
}

// formatSize formats a size as LVM does. A leading "<" means that the value was rounded up.
func formatSize(size int64) string {
	unit, name := float64(1<<60), 0
	names := []string{"EiB", "PiB", "TiB", "GiB", "MiB", "KiB"}
	for float64(size) < unit && name < len(names)-1 {
		unit, name = unit/1024, name+1
	}
	text := fmt.Sprintf("%.2f %s", float64(size)/unit, names[name])
	if hundredths := 100 * float64(size) / unit; hundredths-float64(int64(hundredths)) > 0.5 {
		text = "<" + text
	}
	return text
}
