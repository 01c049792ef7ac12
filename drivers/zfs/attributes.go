package zfs

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Release 0.3.0 did not give clones and standbys the acltype and xattr of their source, so they ignored
// POSIX ACLs and hid SMB streams. This file turns these properties on afterwards.

// enableProperties sets the required properties that are off on a dataset. It leaves those that the
// share type, the pool's options or an operator have set on the dataset itself.
func (o *op) enableProperties(dataset string, required []string) error {
	if len(required) == 0 {
		return nil
	}
	current, err := o.readAttributeProperties(dataset)
	if err != nil {
		return err
	}
	missing := slices.DeleteFunc(slices.Clone(enablingProperties), func(property string) bool {
		name, _, _ := strings.Cut(property, "=")
		return !slices.Contains(required, property) || slices.Contains(enablingProperties, name+"="+current[name])
	})
	if len(missing) == 0 {
		return nil
	}
	own, err := o.readOwnProperties(dataset)
	if err != nil {
		return err
	}
	for _, property := range missing {
		if name, _, _ := strings.Cut(property, "="); own[name] == "" {
			if err := o.setProperties(dataset, property); err != nil {
				return err
			}
			o.log.Info("turned on a property that the replica's source has", "dataset", dataset, "property", property)
		}
	}
	return nil
}

// readOwnProperties returns the properties of a dataset that are neither inherited nor defaults.
func (o *op) readOwnProperties(dataset string) (map[string]string, error) {
	out, err := o.listOwnProperties(dataset)
	return parseProperties(out), err
}

func (o *op) listOwnProperties(dataset string) (string, error) {
	return o.runTool("zfs", "get", "-Hp", "-s", "local,received", "-o", "property,value", "all", dataset)
}

func parseProperties(out string) map[string]string {
	values := make(map[string]string)
	for line := range strings.Lines(out) {
		name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		values[name] = value
	}
	return values
}

// repairOldClones gives the clones of release 0.3.0, which set no label, the properties of their origins.
// It needs one command, unless their properties differ.
func (o *op) repairOldClones(rows []row) error {
	clones := slices.DeleteFunc(slices.Clone(rows), func(r row) bool {
		return r["type"] != "filesystem" || r["name"] != o.replicaDataset(cairn.ReplicaID(r["cairn:id"])) || state(r["cairn:state"]) != stateReady ||
			r["cairn:source"] == "" || r["origin"] == "" || r["cairn:label"] != "" || r["cairn:format"] == formatBlock
	})
	if len(clones) == 0 {
		return nil
	}
	originOf := func(clone row) string {
		name, _, _ := strings.Cut(clone["origin"], "@")
		return name
	}
	args := []string{"get", "-Hp", "-o", "property,value", "acltype,xattr"}
	for _, clone := range clones {
		args = append(args, clone["name"], originOf(clone))
	}
	out, err := o.runTool("zfs", args...)
	if distinct := slices.Compact(slices.Sorted(strings.Lines(out))); err != nil || len(distinct) == len(parseProperties(out)) {
		return err
	}
	// The clone of a clone comes after its origin.
	slices.SortFunc(clones, func(a, b row) int { return cmp.Compare(a.intValue("createtxg"), b.intValue("createtxg")) })
	for _, clone := range clones {
		required, err := o.readEnabledProperties(originOf(clone))
		if err == nil {
			err = o.enableProperties(clone["name"], required)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
