package resource

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Clients expect their extra specs back verbatim, so a type keeps them in annotations. Its real
// specs are derived from its annotations by translateSpecs, in the same update.
const (
	specPrefix = "openstack/spec/"
	// filterKey has the placement filter that was derived last. It tells a filter that was set
	// through Cairn's API from one that another version derived.
	filterKey = "openstack/filter"
	// EncryptionKey has the encryption record of a volume type, as JSON.
	EncryptionKey = "openstack/encryption"
	// QoSKey has the ID of the QoS specs of a volume type.
	QoSKey = "openstack/qos"
	// QoSPrefix starts the keys of a copy of those specs, with their consumer.
	QoSPrefix = "openstack/qos/"
)

// Extra specs with a special meaning.
const (
	ShareServersSpec = "driver_handles_share_servers"
	SnapshotsSpec    = "snapshot_support"
	manilaZonesSpec  = "availability_zones"
	cinderZonesSpec  = "RESKEY:availability_zones"
	filterSpec       = "placement:filter"
	replicationSpec  = "replication_type"
	// synchronousSpec makes a share type replicate synchronously. Manila's clients reject a
	// replication_type that they do not know, so they see dr.
	synchronousSpec = "cairn:synchronous"
)

// FeatureSpecs returns the boolean specs that both Manila and Cairn have. The others need the
// first.
func FeatureSpecs() []string {
	return []string{SnapshotsSpec, "create_share_from_snapshot_support", "revert_to_snapshot_support", "mount_snapshot_support"}
}

// RateSpecs returns the keys of the rate limits that Cairn knows.
func RateSpecs() []string { return []string{cairn.SpecOperations, cairn.SpecBytes, cairn.SpecConsumer} }

// isSetting reports whether an extra spec is one of Cairn's, which needs no translation.
func isSetting(key string) bool {
	if scope, _, isScoped := strings.Cut(key, ":"); isScoped {
		return slices.Contains([]string{"placement", "cairn", "zfs", "btrfs", "lvm", "dir"}, scope)
	}
	return slices.Contains(RateSpecs(), key) ||
		slices.Contains([]string{"driver", "failover", "max_rpo", "rebuild_after", "reattach", cairn.SpecRebalance, cairn.SpecDefaultReplicas, cairn.SpecBin, cairn.SpecMinCopies, cairn.SpecSectorSize, cairn.SpecMemberPromotion, cairn.SpecEncrypted}, key)
}

// ParseBoolSpec parses a boolean extra spec, such as "True" or "<is> True".
func ParseBoolSpec(text string) (value, ok bool) {
	return rest.ParseBool(strings.TrimPrefix(strings.ToLower(strings.TrimSpace(text)), "<is>"))
}

// WithPrefix returns the annotations whose keys start with a prefix, without that prefix.
func WithPrefix(annotations map[string]string, prefix string) map[string]string {
	found := map[string]string{}
	for key, value := range annotations {
		if name, ok := strings.CutPrefix(key, prefix); ok {
			found[name] = value
		}
	}
	return found
}

// ExtraSpecs returns the extra specs of a type as OpenStack's administrators see them: those that
// they set, corrected by what was set through Cairn's API.
func ExtraSpecs(t *pb.ShareType) map[string]string {
	format, specs := cairn.Format(t.GetFormat()), WithPrefix(t.GetAnnotations(), specPrefix)
	derived := translateSettings(format, specs, t.GetAnnotations())
	derived[filterSpec] = t.GetAnnotations()[filterKey]
	for _, keys := range []map[string]string{derived, t.GetSpecs()} {
		for key := range keys {
			switch value := t.GetSpecs()[key]; {
			case isSameSetting(value, derived[key]):
			case value == "":
				delete(specs, key)
				if key == replicationSpec {
					delete(specs, "replication_enabled")
				}
			case key == "multiattach" && value == "true":
				specs[key] = "<is> True"
			case value == "true" || value == "false":
				specs[key] = strings.ToUpper(value[:1]) + value[1:]
				if strings.Contains(key, ":") {
					specs[key] = value
				}
			default:
				specs[key] = value
			}
		}
	}
	if format == cairn.FormatFiles {
		showSynchronousAsDR(t, specs)
	}
	// Changing another spec of a type that Cairn's API created must not give members a new right.
	if format == cairn.FormatFiles && specs[replicationSpec] != "" && t.GetSpecs()[cairn.SpecMemberPromotion] == "" {
		specs[cairn.SpecMemberPromotion] = "False"
	}
	if format == cairn.FormatFiles && specs[ShareServersSpec] == "" {
		specs[ShareServersSpec] = "False"
	}
	return specs
}

// showSynchronousAsDR makes the extra specs of a share type agree with its real replication type.
func showSynchronousAsDR(t *pb.ShareType, specs map[string]string) {
	isRequested, _ := ParseBoolSpec(specs[synchronousSpec])
	switch isSynchronous := t.GetSpecs()[replicationSpec] == string(cairn.ReplicationSync); {
	case isSynchronous:
		specs[replicationSpec] = string(cairn.ReplicationDR)
		if !isRequested {
			specs[synchronousSpec] = "True"
		}
	case isRequested:
		delete(specs, synchronousSpec)
	}
}

// ManilaReplicationType returns the replication_type that Manila's clients see for a share type.
// Clients cannot read a mirror, so it is like a replica of type dr.
func ManilaReplicationType(t *pb.ShareType) string {
	if kind := t.GetSpecs()[replicationSpec]; kind != string(cairn.ReplicationSync) {
		return kind
	}
	return string(cairn.ReplicationDR)
}

// isSameSetting compares two values of a spec. Cairn reformats durations.
func isSameSetting(a, b string) bool {
	x, errX := cairn.ParseDuration(a)
	y, errY := cairn.ParseDuration(b)
	return a == b || errX == nil && errY == nil && x == y
}

// translateSpecs returns the real specs of a type.
func translateSpecs(format cairn.Format, specs, annotations map[string]string) map[string]string {
	settings := translateSettings(format, specs, annotations)
	settings[filterSpec] = placementFilter(format, specs, annotations)
	maps.DeleteFunc(settings, func(_, value string) bool { return value == "" })
	return settings
}

// translateSettings returns the real specs of a type, without the filter for its capabilities.
func translateSettings(format cairn.Format, specs, annotations map[string]string) map[string]string {
	settings := maps.Clone(specs)
	maps.DeleteFunc(settings, func(key, _ string) bool { return !isSetting(key) || key == synchronousSpec })
	isOn := func(key string, otherwise bool) bool {
		if value, ok := ParseBoolSpec(specs[key]); ok {
			return value
		}
		return otherwise
	}
	// Cinder has no specs for these features: every volume has them.
	isVolume := format == cairn.FormatBlock
	for _, key := range FeatureSpecs() {
		isDefault := isVolume && key != "mount_snapshot_support"
		settings[key] = strconv.FormatBool(isOn(key, isDefault) && isOn(SnapshotsSpec, isVolume))
	}
	switch kind := cairn.ReplicationType(specs[replicationSpec]); {
	case !isVolume && kind == cairn.ReplicationWritable:
		settings[replicationSpec] = string(kind)
		settings = cairn.WithWritableDefaults(settings)
	case !isVolume && isOn(synchronousSpec, false):
		settings[replicationSpec] = string(cairn.ReplicationSync)
	case kind == cairn.ReplicationDR || kind == cairn.ReplicationReadable && !isVolume || kind == cairn.ReplicationSync && isVolume:
		settings[replicationSpec] = string(kind)
	case isVolume && RequiresReplication(specs):
		settings[replicationSpec] = string(cairn.ReplicationDR)
	}
	if !isVolume && settings[replicationSpec] != "" { // Manila's members promote their replicas.
		settings[cairn.SpecMemberPromotion] = strconv.FormatBool(isOn(cairn.SpecMemberPromotion, true))
	}
	if value, ok := ParseBoolSpec(specs["multiattach"]); ok && isVolume {
		settings["multiattach"] = strconv.FormatBool(value)
	}
	if value, ok := ParseBoolSpec(specs[cairn.SpecEncrypted]); ok {
		settings[cairn.SpecEncrypted] = strconv.FormatBool(value)
	}
	if annotations[EncryptionKey] != "" && canEncrypt(specs) {
		addEncryptionSettings(settings)
	}
	addZFSSettings(settings, specs)
	if annotations[QoSKey] != "" {
		qos := WithPrefix(annotations, QoSPrefix)
		for _, key := range RateSpecs() {
			if settings[key] = qos[key]; qos[key] == "0" {
				settings[key] = "" // 0 is no limit.
			}
		}
		// A limit that the hosts enforce needs no second enforcement.
		if qos[cairn.SpecConsumer] == "both" {
			settings[cairn.SpecConsumer] = cairn.ConsumerFrontEnd
		}
	}
	return settings
}

// canEncrypt reports whether the extra specs of a volume type allow synchronous replication.
func canEncrypt(specs map[string]string) bool {
	kind := cairn.ReplicationType(specs[replicationSpec])
	return kind == cairn.ReplicationSync || kind != cairn.ReplicationDR && !RequiresReplication(specs)
}

// addEncryptionSettings applies an encryption record. Without replication, the volumes are
// synchronous with one replica.
func addEncryptionSettings(settings map[string]string) {
	settings[cairn.SpecEncrypted] = "true"
	if settings[replicationSpec] == "" {
		settings[replicationSpec] = string(cairn.ReplicationSync)
		for _, key := range []string{cairn.SpecMinCopies, cairn.SpecDefaultReplicas} {
			settings[key] = cmp.Or(settings[key], "1")
		}
	}
}

// requiredBool returns the value that extra specs require of a boolean capability.
func requiredBool(specs map[string]string, capability string) (value, ok bool) {
	return ParseBoolSpec(cmp.Or(specs[capability], specs["capabilities:"+capability]))
}

// RequiresReplication reports whether the extra specs of a volume type ask for a standby, with
// Cinder's current key or its former one.
func RequiresReplication(specs map[string]string) bool {
	current, _ := requiredBool(specs, "replication_enabled")
	former, _ := requiredBool(specs, "replication")
	return current || former
}

// addZFSSettings translates the extra specs of Manila's ZFS driver. Cairn's own take precedence.
func addZFSSettings(settings, specs map[string]string) {
	if algorithm := specs["zfsonlinux:compression"]; algorithm != "" {
		settings["zfs:compression"] = cmp.Or(settings["zfs:compression"], algorithm)
	}
	for capability, key := range map[string]string{"compression": "zfs:compression", "dedupe": "zfs:dedup"} {
		switch isOn, ok := requiredBool(specs, capability); {
		case !ok || settings[key] != "":
		case isOn:
			settings[key] = "on"
		default:
			settings[key] = "off"
		}
	}
}

// placementFilter returns the expression that selects the pools that meet a type's requirements, or
// "" if all do. Users see the expression if no pool does, so a comment says why.
func placementFilter(format cairn.Format, specs, annotations map[string]string) string {
	if annotations[EncryptionKey] != "" && !canEncrypt(specs) {
		return noPool + " // volumes with asynchronous replication cannot be encrypted; use replication_type=sync"
	}
	var conditions []string
	capabilities := capabilitiesOf(format)
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		q, ok := parseRequirement(key, specs[key])
		if !ok {
			continue
		}
		condition := noPool
		if c, isKnown := capabilities[q.capability]; isKnown {
			condition = c.condition(q)
		}
		// Placement checks the real specs itself, and an expression would slow it down.
		isChecked := key == "driver" || key == replicationSpec && q.operator == "" || slices.Contains(FeatureSpecs(), key)
		switch {
		case condition == noPool:
			return fmt.Sprintf("%s // no pool meets the extra spec %q", noPool, key)
		case condition != everyPool && !isChecked:
			conditions = append(conditions, condition)
		}
	}
	if zones := zonesOf(format, specs); zones != nil {
		if slices.Contains(zones, DefaultZone) || format == cairn.FormatFiles {
			zones = append(zones, "")
		}
		// Manila ignores the spec before 2.48, so a zone in the request takes precedence, and nodes
		// without a zone, which no request can name, pass. See ZoneForType.
		conditions = append(conditions, `zone != "" || node.zone in `+listLiteral(zones))
	}
	if own := specs[filterSpec]; own != "" {
		conditions = append(conditions, own)
	}
	if len(conditions) > 1 {
		return "(" + strings.Join(conditions, ") && (") + ")"
	}
	return strings.Join(conditions, "")
}

// ZonesSpec returns the key of the extra spec that restricts a type to availability zones.
func ZonesSpec(format cairn.Format) string {
	if format == cairn.FormatBlock {
		return cinderZonesSpec
	}
	return manilaZonesSpec
}

// SplitList returns the trimmed items of a list with commas.
func SplitList(text string) []string {
	items := strings.Split(text, ",")
	for i := range items {
		items[i] = strings.TrimSpace(items[i])
	}
	return items
}

func zonesOf(format cairn.Format, specs map[string]string) []string {
	if text := specs[ZonesSpec(format)]; text != "" {
		return slices.DeleteFunc(SplitList(text), func(zone string) bool { return zone == "" })
	}
	return nil
}

// TypeAllowsZone reports whether a type can be used in an availability zone. It accepts the empty
// name, for which placement chooses one of the type's zones.
func TypeAllowsZone(t *pb.ShareType, zone string) bool {
	format := cairn.Format(t.GetFormat())
	zones := zonesOf(format, WithPrefix(t.GetAnnotations(), specPrefix))
	return zone == "" || zones == nil || slices.Contains(zones, zone)
}

// ZoneForType returns the zone for a new share whose request names none. It is empty if the type's
// placement filter gives the right result. ignoreSpec lifts the type's restriction to zones.
func ZoneForType(r *rest.Request, t *pb.ShareType, ignoreSpec bool) (string, error) {
	if t.GetAnnotations()[specPrefix+manilaZonesSpec] == "" {
		return "", nil
	}
	response, err := r.Cluster.ListZones(r.Context(), &pb.ListZonesRequest{})
	if err != nil {
		return "", err
	}
	hasUnzoned := slices.ContainsFunc(response.GetZones(), func(zone *pb.Zone) bool { return zone.GetName() == "" })
	if ignoreSpec && hasUnzoned || !ignoreSpec && (!hasUnzoned || TypeAllowsZone(t, DefaultZone)) {
		return "", nil
	}
	for _, zone := range response.GetZones() {
		if zone.GetName() != "" && zone.GetAvailable() && (ignoreSpec || TypeAllowsZone(t, zone.GetName())) {
			return zone.GetName(), nil
		}
	}
	return "", rest.BadRequest("type %q: none of its availability zones is available", TypeName(t))
}

// CheckTypeSize returns an error if a size in bytes is outside the range that a type's extra specs
// set.
func CheckTypeSize(t *pb.ShareType, bytes int64) error {
	suffix := "_share_size"
	if t.GetFormat() == string(cairn.FormatBlock) {
		suffix = "_vol_size"
	}
	// A limit that is absent or is not a number is 0.
	lowest, _ := strconv.ParseInt(t.GetAnnotations()[specPrefix+"provisioning:min"+suffix], 10, 64)
	highest, _ := strconv.ParseInt(t.GetAnnotations()[specPrefix+"provisioning:max"+suffix], 10, 64)
	switch size := GiB(bytes); {
	case size < lowest:
		return rest.BadRequest("size %d: type %q needs at least %d GiB", size, TypeName(t), lowest)
	case size > cmp.Or(highest, size):
		return rest.BadRequest("size %d: type %q allows at most %d GiB", size, TypeName(t), highest)
	}
	return nil
}
