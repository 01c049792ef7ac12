package zfs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// tunable lists the OpenZFS properties that a share type can set as zfs:NAME. The node's OpenZFS
// validates the values, because newer versions accept more.
var tunable = map[string]bool{
	"acltype": true, "atime": true, "compression": true, "dedup": true, "recordsize": true, "xattr": true,
}

var plainName = regexp.MustCompile(`^[a-z][a-z0-9_]*$`)

// isNativeProperty reports whether name has the form of a native OpenZFS property rather than a
// user property.
func isNativeProperty(name string) bool { return plainName.MatchString(name) }

var plainValue = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.,-]*$`)

// createOnlyProperties can only be set when a dataset is created. Clones and received datasets take
// them from their source.
var createOnlyProperties = map[string]bool{"casesensitivity": true, "normalization": true, "utf8only": true}

// tuning holds the configurable OpenZFS properties of a replica. They apply whether the replica is
// created empty, cloned, adopted or received.
type tuning struct {
	requested    []string // name=value pairs from the share type
	poolDefaults []string // name=value pairs from the pool's configuration or a copy's source, for new datasets
}

func mergeTuningProperties(pool, specs map[string]string) tuning {
	t := tuning{requested: requestedProperties(specs)}
	for _, name := range slices.Sorted(maps.Keys(pool)) {
		if _, overruled := specs["zfs:"+name]; !overruled && !createOnlyProperties[name] {
			t.poolDefaults = append(t.poolDefaults, name+"="+pool[name])
		}
	}
	return t
}

func requestedProperties(specs map[string]string) []string {
	var requested []string
	for _, name := range slices.Sorted(maps.Keys(tunable)) {
		if value, ok := specs["zfs:"+name]; ok {
			requested = append(requested, name+"="+value)
		}
	}
	return requested
}

// createOnlyOptions returns the pool's configured options that only "zfs create" accepts.
func (p *Pool) createOnlyOptions() []string {
	var properties []string
	for _, name := range slices.Sorted(maps.Keys(createOnlyProperties)) {
		if value, ok := p.options[name]; ok {
			properties = append(properties, name+"="+value)
		}
	}
	return propertiesToOptionArgs(properties...)
}

// tuningOptions returns all properties of t as options for a command that creates a dataset.
func (t tuning) tuningOptions() []string {
	return propertiesToOptionArgs(slices.Concat(t.poolDefaults, t.requested, t.appliedTuningProperty())...)
}

// appliedTuningProperty returns the cairn:tuning property, which records what the share type
// requested. A replica that lacks it was created by a Cairn version that did not apply these
// properties.
func (t tuning) appliedTuningProperty() []string {
	if len(t.requested) == 0 {
		return nil
	}
	return []string{"cairn:tuning=" + strings.Join(t.requested, " ")}
}

// enablingProperties turn on POSIX ACLs and extended attributes. Without them, ZFS ignores those
// that files have.
var enablingProperties = []string{"acltype=posix", "acltype=posixacl", "xattr=on", "xattr=dir", "xattr=sa"}

// RequiredProperties implements drivers.PropertyReporter.
func (p *Pool) RequiredProperties(ctx context.Context, id cairn.ReplicaID) ([]string, error) {
	return runReadOnlyCall(ctx, p, id, "read properties", func(o *op) ([]string, error) {
		f, err := o.observeReplica()
		if err != nil || f.isVolume() {
			return nil, err
		}
		return o.readEnabledProperties(f.name)
	})
}

// readEnabledProperties returns the enablingProperties that a dataset has.
func (o *op) readEnabledProperties(dataset string) ([]string, error) {
	values, err := o.readAttributeProperties(dataset)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(enablingProperties), func(property string) bool {
		name, value, _ := strings.Cut(property, "=")
		return values[name] != value
	}), nil
}

// readAttributeProperties returns the effective acltype and xattr of a dataset.
func (o *op) readAttributeProperties(dataset string) (map[string]string, error) {
	out, err := o.runTool("zfs", "get", "-Hp", "-o", "property,value", "acltype,xattr", dataset)
	return parseProperties(out), err
}

// addRequiredProperties turns on what is on in the source of a copy and would be off in this pool.
func (o *op) addRequiredProperties(t *tuning, spec drivers.CreateSpec) error {
	if len(spec.Required) == 0 {
		return nil
	}
	defaults, err := o.readAttributeProperties(o.dataset)
	if err != nil {
		return err
	}
	maps.Copy(defaults, o.options)
	for _, property := range enablingProperties {
		name, _, _ := strings.Cut(property, "=")
		current := name + "=" + defaults[name]
		if slices.Contains(spec.Required, property) && spec.Specs["zfs:"+name] == "" && !slices.Contains(enablingProperties, current) {
			t.poolDefaults = append(slices.DeleteFunc(t.poolDefaults, func(p string) bool { return p == current }), property)
		}
	}
	return nil
}

// Tuning implements drivers.Tuner.
func (p *Pool) Tuning(specs map[string]string) string {
	return strings.Join(requestedProperties(specs), " ")
}

// Tune sets the ZFS properties that the share type requests. They apply only to later writes. It
// records the request in cairn:tuning, so that Tune is not repeated and an operator's later changes
// are preserved. It also turns on the required properties.
func (p *Pool) Tune(ctx context.Context, spec drivers.CreateSpec) error {
	return runWithReplicaLockNoResult(ctx, p, spec.ID, "tune", func(o *op) error {
		f, err := o.observeReadyReplica(spec.Epoch)
		if err != nil {
			return err
		}
		if err := o.applyTuningProperties(f.name, tuning{requested: requestedProperties(spec.Specs)}); err != nil {
			return err
		}
		return o.enableProperties(f.name, spec.Required)
	})
}

// applyTuningProperties sets the properties on an existing dataset. It sets cairn:tuning in a
// separate, final command, because "zfs set" applies some properties even if it rejects others.
func (o *op) applyTuningProperties(dataset string, t tuning) error {
	for _, set := range [][]string{slices.Concat(t.poolDefaults, t.requested), t.appliedTuningProperty()} {
		if len(set) == 0 {
			continue
		}
		if err := o.setProperties(dataset, set...); err != nil {
			return t.addRejectedSpecToError(err)
		}
	}
	return nil
}

// setProperties sets properties and ignores a failed remount. A busy mount keeps its old options
// until it is mounted again.
func (o *op) setProperties(dataset string, properties ...string) error {
	err := o.runZFS(slices.Concat([]string{"set"}, properties, []string{dataset})...)
	if errors.Is(err, errNotRemounted) {
		return nil
	}
	return err
}

// addRejectedSpecToError prefixes err with the extra spec whose value OpenZFS rejected, if there is
// one.
func (t tuning) addRejectedSpecToError(err error) error {
	for _, requested := range t.requested {
		if name, _, _ := strings.Cut(requested, "="); errors.Is(err, cairn.ErrInvalid) && strings.Contains(err.Error(), "'"+name+"'") {
			return fmt.Errorf("extra spec zfs:%s: %w", requested, err)
		}
	}
	return err
}
