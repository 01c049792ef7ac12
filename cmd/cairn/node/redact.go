package node

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// publicKeys lists the configuration keys whose values may be shared with outside support staff.
// The other keys name secret files or contain free text, so their values are redacted.
var publicKeys = []string{
	"data_dir", "name", "listen", "gossip", "http", "advertise", "seeds", "zone",
	"pool.name", "pool.driver", "pool.path", "pool.max_size", "pool.reserved_percent", "pool.over_subscription_percent",
	"pool.zfs.dataset", "pool.zfs.prefix", "pool.zfs.thick", "pool.lvm.volume_group", "pool.lvm.thin_pool", "pool.lvm.disks", "pool.lvm.filesystem",
	"nfs.server", "nfs.addresses", "nfs.root", "nfs.squash", "nfs.interface", "nfs.exports_file", "nfs.port", "nfs.grace", "nfs.ignore_size", "nfs.subvolumes", "nfs.max_version",
	"smb.addresses", "smb.interface", "smb.port", "smb.encrypt", "smb.ignore_size", "nbd.listen", "nbd.plain", "nbd.interface", "iscsi.server", "iscsi.listen", "iscsi.interface",
	"iser.listen", "fc.ports", "nvme.listen", "nvme.plain",
	"https.url", "https.names", "gateway.wait", "metrics.allow", "replication.rate", "replication.compression", "log.level", "log.format",
	"scrub.schedule", "scrub.rate",
	"smb.domain.name", "smb.domain.computer", "smb.domain.servers", "smb.domain.dns", "smb.domain.leave",
}

// RedactedString lists the keys that are set in a validated configuration, one per line. It omits
// values that may be secret.
func (c Config) RedactedString() string {
	var out strings.Builder
	writeRedactedConfig(&out, "", "", reflect.ValueOf(c))
	return out.String()
}

// writeRedactedConfig writes the configuration keys below path to out, omitting values that may be
// secret. displayPath is the same path with pool indexes, such as pool[0].name.
func writeRedactedConfig(out *strings.Builder, path, displayPath string, v reflect.Value) {
	if v.IsZero() {
		return
	}
	if v.Kind() == reflect.Pointer {
		v = v.Elem()
	}
	switch {
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			if key := v.Type().Field(i).Tag.Get("toml"); key != "" {
				writeRedactedConfig(out, strings.TrimPrefix(path+"."+key, "."), strings.TrimPrefix(displayPath+"."+key, "."), v.Field(i))
			} else if v.Type().Field(i).Anonymous {
				writeRedactedConfig(out, path, displayPath, v.Field(i)) // An embedded struct adds nothing to the path.
			}
		}
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct:
		for i := range v.Len() {
			writeRedactedConfig(out, path, fmt.Sprintf("%s[%d]", displayPath, i), v.Index(i))
		}
	case !slices.Contains(publicKeys, path):
		fmt.Fprintf(out, "%s is set\n", displayPath)
	default:
		value, err := json.Marshal(v.Interface())
		if err != nil {
			value = []byte("?") // Unreachable: every type in Config can be marshaled.
		}
		fmt.Fprintf(out, "%s = %s\n", displayPath, value)
	}
}
