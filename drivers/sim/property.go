package sim

import (
	"math"
	"slices"
	"strconv"
	"strings"
)

// kinds is a bit set of entity types.
type kinds int

const (
	filesystem kinds = 1 << iota
	snapshotKind
	bookmarkKind
)

const (
	datasets   = filesystem | snapshotKind
	everything = datasets | bookmarkKind
)

func (k kinds) String() string {
	return map[kinds]string{filesystem: "filesystem", snapshotKind: "snapshot", bookmarkKind: "bookmark"}[k]
}

// unit classifies the value of a numeric property.
type unit int

const (
	notNumeric unit = iota
	size            // a size that the user sets
	blocks          // a size that the pool reports, in whole blocks
	number
)

// nativeProperty describes a native ZFS property.
type nativeProperty struct {
	appliesTo  kinds
	unit       unit
	readonly   bool
	createOnly bool // whether the property can only be set at creation
	inherit    bool
	// limited marks a count property, such as snapshot_count. zfs tracks it only if the dataset has
	// a count limit, and then reports its source as "local".
	limited bool
	value   string   // default value
	values  []string // allowed values; nil allows any
}

var (
	onOff        = []string{"on", "off"}
	compressions = append([]string{"on", "off", "lzjb", "gzip", "zle", "lz4", "zstd", "zstd-fast", "zstd-fast-1000"}, slices.Concat(compressionLevels("gzip-", 9), compressionLevels("zstd-", 19), compressionLevels("zstd-fast-", 10))...)
)

func compressionLevels(prefix string, maxLevel int) (all []string) {
	for i := range maxLevel {
		all = append(all, prefix+strconv.Itoa(i+1))
	}
	return all
}

// properties lists the simulated native properties.
var properties = map[string]nativeProperty{
	"name":      {appliesTo: everything, readonly: true},
	"type":      {appliesTo: everything, readonly: true},
	"guid":      {appliesTo: everything, unit: number, readonly: true},
	"creation":  {appliesTo: everything, unit: number, readonly: true},
	"createtxg": {appliesTo: everything, unit: number, readonly: true},
	"objsetid":  {appliesTo: datasets, unit: number, readonly: true},

	"used":                 {appliesTo: datasets, unit: blocks, readonly: true},
	"available":            {appliesTo: filesystem, unit: blocks, readonly: true},
	"referenced":           {appliesTo: everything, unit: blocks, readonly: true},
	"logicalused":          {appliesTo: filesystem, unit: blocks, readonly: true},
	"logicalreferenced":    {appliesTo: everything, unit: blocks, readonly: true},
	"usedbysnapshots":      {appliesTo: filesystem, unit: blocks, readonly: true},
	"usedbydataset":        {appliesTo: filesystem, unit: blocks, readonly: true},
	"usedbychildren":       {appliesTo: filesystem, unit: blocks, readonly: true},
	"usedbyrefreservation": {appliesTo: filesystem, unit: blocks, readonly: true},
	"written":              {appliesTo: datasets, unit: blocks, readonly: true},
	"compressratio":        {appliesTo: everything, readonly: true},

	"mounted":              {appliesTo: filesystem, readonly: true},
	"origin":               {appliesTo: filesystem, readonly: true},
	"clones":               {appliesTo: snapshotKind, readonly: true},
	"defer_destroy":        {appliesTo: snapshotKind, readonly: true},
	"userrefs":             {appliesTo: snapshotKind, unit: number, readonly: true},
	"receive_resume_token": {appliesTo: filesystem, readonly: true},
	"encryptionroot":       {appliesTo: datasets, readonly: true},
	"keystatus":            {appliesTo: datasets, readonly: true},

	"quota":          {appliesTo: filesystem, unit: size, value: "0"},
	"refquota":       {appliesTo: filesystem, unit: size, value: "0"},
	"reservation":    {appliesTo: filesystem, unit: size, value: "0"},
	"refreservation": {appliesTo: filesystem, unit: size, value: "0"},
	"recordsize":     {appliesTo: filesystem, unit: size, inherit: true, value: "131072"},
	"canmount":       {appliesTo: filesystem, value: "on", values: []string{"on", "off", "noauto"}},
	"mountpoint":     {appliesTo: filesystem, inherit: true},
	"keylocation":    {appliesTo: filesystem, value: "none"},

	"atime":              {appliesTo: filesystem, inherit: true, value: "on", values: onOff},
	"relatime":           {appliesTo: filesystem, inherit: true, value: "off", values: onOff},
	"readonly":           {appliesTo: filesystem, inherit: true, value: "off", values: onOff},
	"overlay":            {appliesTo: filesystem, inherit: true, value: "on", values: onOff},
	"exec":               {appliesTo: datasets, inherit: true, value: "on", values: onOff},
	"setuid":             {appliesTo: datasets, inherit: true, value: "on", values: onOff},
	"devices":            {appliesTo: datasets, inherit: true, value: "on", values: onOff},
	"checksum":           {appliesTo: filesystem, inherit: true, value: "on", values: []string{"on", "off", "fletcher2", "fletcher4", "sha256", "sha512", "skein", "edonr"}},
	"compression":        {appliesTo: filesystem, inherit: true, value: "off", values: compressions},
	"copies":             {appliesTo: filesystem, inherit: true, value: "1", values: []string{"1", "2", "3"}},
	"dedup":              {appliesTo: filesystem, inherit: true, value: "off", values: []string{"on", "off", "verify", "sha256", "sha256,verify", "sha512", "sha512,verify", "skein", "skein,verify", "edonr,verify"}},
	"dnodesize":          {appliesTo: filesystem, inherit: true, value: "legacy", values: []string{"legacy", "auto", "1k", "2k", "4k", "8k", "16k"}},
	"logbias":            {appliesTo: filesystem, inherit: true, value: "latency", values: []string{"latency", "throughput"}},
	"primarycache":       {appliesTo: datasets, inherit: true, value: "all", values: []string{"all", "none", "metadata"}},
	"secondarycache":     {appliesTo: datasets, inherit: true, value: "all", values: []string{"all", "none", "metadata"}},
	"redundant_metadata": {appliesTo: filesystem, inherit: true, value: "all", values: []string{"all", "most"}},
	"sharenfs":           {appliesTo: filesystem, inherit: true, value: "off", values: []string{"off"}},
	"sharesmb":           {appliesTo: filesystem, inherit: true, value: "off", values: []string{"off"}},
	"snapdir":            {appliesTo: filesystem, inherit: true, value: "hidden", values: []string{"hidden", "visible"}},
	"sync":               {appliesTo: filesystem, inherit: true, value: "standard", values: []string{"standard", "always", "disabled"}},
	"xattr":              {appliesTo: datasets, inherit: true, value: "on", values: []string{"on", "off", "dir", "sa"}},
	"aclinherit":         {appliesTo: filesystem, inherit: true, value: "restricted", values: []string{"discard", "noallow", "restricted", "passthrough", "passthrough-x"}},
	"aclmode":            {appliesTo: filesystem, inherit: true, value: "discard", values: []string{"discard", "groupmask", "passthrough", "restricted"}},
	"acltype":            {appliesTo: filesystem, inherit: true, value: "off", values: []string{"off", "noacl", "posix", "posixacl"}},

	"filesystem_count": {appliesTo: filesystem, unit: number, readonly: true, limited: true},
	"snapshot_count":   {appliesTo: filesystem, unit: number, readonly: true, limited: true},
	"filesystem_limit": {appliesTo: filesystem, unit: number, value: strconv.FormatUint(math.MaxUint64, 10)},
	"snapshot_limit":   {appliesTo: filesystem, unit: number, value: strconv.FormatUint(math.MaxUint64, 10)},

	"encryption":      {appliesTo: datasets, createOnly: true, value: "off", values: []string{"on", "off", "aes-128-ccm", "aes-192-ccm", "aes-256-ccm", "aes-128-gcm", "aes-192-gcm", "aes-256-gcm"}},
	"keyformat":       {appliesTo: filesystem, createOnly: true, value: "none", values: []string{"none", "raw", "hex", "passphrase"}},
	"casesensitivity": {appliesTo: datasets, createOnly: true, value: "sensitive", values: []string{"sensitive", "insensitive", "mixed"}},
	"normalization":   {appliesTo: datasets, createOnly: true, value: "none", values: []string{"none", "formC", "formD", "formKC", "formKD"}},
	"utf8only":        {appliesTo: datasets, createOnly: true, value: "off", values: onOff},
}

// isUserProperty reports whether name denotes a user property.
func isUserProperty(name string) bool { return strings.Contains(name, ":") }

// value is a property's value and its source, as "zfs get" prints them.
type value struct {
	value, source string
}

// none is the value of a property that does not apply or is not set.
var none = value{"-", "-"}

// lookupProperty returns the effective value of a property.
func (z *ZFS) lookupProperty(e entity, name string) value {
	if isUserProperty(name) {
		return z.lookupUserProperty(e, name)
	}
	if since, ok := strings.CutPrefix(name, "written@"); ok {
		return z.bytesWrittenSince(e, since)
	}
	def := properties[name]
	switch {
	case e.kind()&def.appliesTo == 0:
		return none
	case def.limited:
		return z.lookupCountProperty(e.dataset, name)
	case def.readonly:
		return value{z.readOnlyProperty(e, name), "-"}
	case def.createOnly:
		return z.lookupEncryptionProperty(e, name)
	case name == "mountpoint":
		return z.lookupMountpoint(e.dataset)
	}
	if v, ok := e.ownPropertyValue(name); ok {
		return v
	}
	if name == "keylocation" {
		return z.lookupEncryptionProperty(e, name)
	}
	if def.inherit {
		for d := z.inheritanceParent(e); d != nil; d = z.parentOf(d) {
			if v, ok := (entity{dataset: d}).ownPropertyValue(name); ok {
				return value{v.value, "inherited from " + d.name}
			}
		}
	}
	return value{def.value, "default"}
}

// lookupCountProperty returns the filesystem_count or snapshot_count of d. Both are unset unless d
// has a filesystem_limit or a snapshot_limit.
func (z *ZFS) lookupCountProperty(d *dataset, name string) value {
	if d.props["filesystem_limit"] == "" && d.props["snapshot_limit"] == "" {
		return none
	}
	below, count := z.subtree(d.name), 0
	if name == "filesystem_count" {
		return value{strconv.Itoa(len(below) - 1), "local"}
	}
	for _, one := range below {
		count += len(one.snapshots)
	}
	return value{strconv.Itoa(count), "local"}
}

// ownPropertyValue returns a value that is set on the entity itself or was received with a stream.
func (e entity) ownPropertyValue(name string) (value, bool) {
	if v, ok := e.localProps()[name]; ok {
		return value{v, "local"}, true
	}
	received := map[string]string(nil)
	switch {
	case e.snap != nil:
		received = e.snap.received
	case e.dataset != nil && !e.dataset.shadowed[name]:
		received = e.dataset.received
	}
	v, ok := received[name]
	return value{v, "received"}, ok
}

// inheritanceParent returns the file system from which e inherits properties, or nil.
func (z *ZFS) inheritanceParent(e entity) *dataset {
	switch e.kind() {
	case snapshotKind:
		return e.snap.dataset
	case bookmarkKind:
		return nil
	}
	return z.parentOf(e.dataset)
}

// bytesWrittenSince returns the bytes written since the named snapshot.
func (z *ZFS) bytesWrittenSince(e entity, since string) value {
	s := e.fileSystem().findSnapshot(since)
	switch {
	case s == nil || e.snap != nil && e.snap.createtxg <= s.createtxg:
		return none
	case e.dataset != nil:
		return value{strconv.FormatInt(z.currentFileMeta(e.dataset).sizeNotSharedWith(s.state), 10), "local"}
	}
	return value{strconv.FormatInt(e.snap.state.sizeNotSharedWith(s.state), 10), "local"}
}

func (z *ZFS) lookupUserProperty(e entity, name string) value {
	if v, ok := e.ownPropertyValue(name); ok {
		return v
	}
	for d := z.inheritanceParent(e); d != nil; d = z.parentOf(d) {
		if v, ok := (entity{dataset: d}).ownPropertyValue(name); ok {
			return value{v.value, "inherited from " + d.name}
		}
	}
	return none
}

// lookupMountpoint returns d's mountpoint. An inherited one is extended by d's name relative to the
// ancestor.
func (z *ZFS) lookupMountpoint(d *dataset) value {
	if v, ok := (entity{dataset: d}).ownPropertyValue("mountpoint"); ok {
		return v
	}
	for ancestor := z.parentOf(d); ancestor != nil; ancestor = z.parentOf(ancestor) {
		if v, ok := (entity{dataset: ancestor}).ownPropertyValue("mountpoint"); ok {
			at := v.value
			if strings.HasPrefix(at, "/") {
				at = strings.TrimSuffix(at, "/") + d.name[len(ancestor.name):]
			}
			return value{at, "inherited from " + ancestor.name}
		}
	}
	return value{"/" + d.name, "default"}
}

// readOnlyProperty returns the value of a read-only property.
func (z *ZFS) readOnlyProperty(e entity, name string) string {
	id := e.identity()
	switch name {
	case "name":
		return e.name()
	case "type":
		return e.kind().String()
	case "guid":
		return strconv.FormatUint(id.guid, 10)
	case "createtxg":
		return strconv.FormatUint(id.createtxg, 10)
	case "creation":
		return strconv.FormatInt(id.creation, 10)
	case "objsetid":
		return strconv.FormatUint(e.objsetID(), 10)
	case "compressratio":
		return "1.00"
	case "mounted":
		return formatYesNo(e.dataset.mountedAt != "")
	case "origin":
		if e.dataset.origin == nil {
			return "-"
		}
		return e.dataset.origin.fullName()
	case "clones":
		var names []string
		for _, d := range z.clonesOf(e.snap) {
			names = append(names, d.name)
		}
		if len(names) == 0 {
			return "-"
		}
		list := strings.Join(names, ",")
		return list[:min(len(list), 4095)]
	case "defer_destroy":
		return formatOnOff(e.snap.deferred)
	case "userrefs":
		return strconv.Itoa(len(e.snap.holds))
	case "receive_resume_token":
		return e.dataset.resumeToken()
	case "encryptionroot", "keystatus":
		return e.fileSystem().encryption.propertyValue(name)
	}
	return strconv.FormatInt(z.spaceProperty(e, name), 10)
}

func (e entity) objsetID() uint64 {
	if e.snap != nil {
		return e.snap.guid
	}
	return e.dataset.object
}

func formatYesNo(yes bool) string {
	if yes {
		return "yes"
	}
	return "no"
}

func formatOnOff(on bool) string {
	if on {
		return "on"
	}
	return "off"
}

// setting is one property=value of a command.
type setting struct{ name, value string }

// parseSettings parses property=value arguments, validates them for the given kind, and converts
// sizes to bytes. what is the prefix of error messages. creating allows properties that can only be
// set at creation.
func parseSettings(words []string, kind kinds, creating bool, what string) ([]setting, error) {
	var all []setting
	for _, word := range words {
		name, v, ok := strings.Cut(word, "=")
		if !ok {
			return nil, newToolError("missing '=' for property=value argument")
		}
		if slices.ContainsFunc(all, func(s setting) bool { return s.name == name }) {
			return nil, newToolError("property '%s' specified multiple times", name)
		}
		checked, err := validatePropertyValue(name, v, kind, creating)
		if err != nil {
			return nil, addFailurePrefix(what, err)
		}
		all = append(all, setting{name, checked})
	}
	return all, nil
}

func validatePropertyValue(name, v string, kind kinds, creating bool) (string, error) {
	def, ok := properties[name]
	switch {
	case isUserProperty(name) && len(v) < 8192:
		return v, nil
	case kind == snapshotKind && ok:
		return "", newToolError("this property can not be modified for snapshots")
	case !ok && creating && name == "volsize":
		return "", notSimulatedError("volumes")
	case !ok:
		return "", newToolError("invalid property '%s'", name)
	case def.readonly || def.createOnly && !creating:
		return "", newToolError("'%s' is readonly", name)
	case def.unit == size || def.unit == number:
		return parseNumericProperty(name, v)
	case name == "mountpoint" && !strings.HasPrefix(v, "/") && v != "none" && v != "legacy":
		return "", newToolError("'mountpoint' must be an absolute path, 'none', or 'legacy'")
	case (name == "sharenfs" || name == "sharesmb") && v != "off":
		return "", notSimulatedError("sharing by zfs itself")
	case def.values != nil && !slices.Contains(def.values, v):
		return "", newToolError("'%s' must be one of '%s'", name, formatAllowedValues(name, def))
	}
	return v, nil
}

func parseNumericProperty(name, v string) (string, error) {
	n, err := parseSize(v)
	if err != nil {
		return "", err
	}
	if v == "0" && (name == "quota" || name == "refquota") {
		return "", newToolError("use 'none' to disable quota/refquota")
	}
	if name == "recordsize" && (n < 512 || n > 1<<20 || n&(n-1) != 0) {
		return "", newToolError("'recordsize' must be power of 2 from 512B to 1M")
	}
	return strconv.FormatUint(n, 10), nil
}

// formatAllowedValues lists a property's allowed values as zfs does in its error message.
func formatAllowedValues(name string, def nativeProperty) string {
	switch name {
	case "dedup":
		return "on | off | verify | sha256[,verify] | sha512[,verify] | skein[,verify] | edonr,verify"
	case "compression":
		return "on | off | lzjb | gzip | gzip-[1-9] | zle | lz4 | zstd | zstd-[1-19] | zstd-fast | zstd-fast-[1-10,20,30,40,50,60,70,80,90,100,500,1000]"
	}
	return strings.Join(def.values, " | ")
}
