package node

import (
	"fmt"
	"maps"
	"net"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

// ClusterKeys returns the keys of a protocol that can be set for all nodes. The others name a path or
// belong to one machine, so only a node's own file can have them.
func ClusterKeys(protocol cairn.Protocol) []string {
	if server, ok := blockServers()[protocol]; ok {
		return server.clusterKeys
	}
	return map[cairn.Protocol][]string{
		cairn.ProtocolNFS: {"server", "squash", "port", "grace", "ignore_size", "subvolumes", "max_version"},
		cairn.ProtocolSMB: {"port", "encrypt", "ignore_size"},
	}[protocol]
}

// hasSection reports whether the configuration has the section of a cairn.Setting.
func (c Config) hasSection(section string) bool {
	if name, ok := (&cairn.Setting{Section: section}).Repository(); ok {
		_, has := c.Backups[name]
		return has
	}
	field := fieldByKey(&c.ClientsConfig, section)
	return field.IsValid() && !field.IsZero()
}

// fieldByKey returns the field of the struct at pointer that has the TOML key, or the zero Value.
func fieldByKey(pointer any, key string) reflect.Value {
	v := reflect.ValueOf(pointer).Elem()
	for i := range v.NumField() {
		if v.Type().Field(i).Tag.Get("toml") == key {
			return v.Field(i)
		}
	}
	return reflect.Value{}
}

func (c Config) withoutProtocol(protocol cairn.Protocol) Config {
	fieldByKey(&c.ClientsConfig, string(protocol)).SetZero()
	return c
}

// withProtocol returns the configuration with the section that a protocol's setting describes.
func (c Config) withProtocol(row *cairn.Setting) (Config, error) {
	var section interface{ validate() error }
	switch cairn.Protocol(row.Section) {
	case cairn.ProtocolNFS:
		c.NFS = &NFSConfig{Server: NFSGanesha}
		section = c.NFS
	case cairn.ProtocolSMB:
		c.SMB = &SMBConfig{}
		section = c.SMB
	default:
		server, ok := blockServers()[cairn.Protocol(row.Section)]
		if !ok {
			return c, fmt.Errorf("%s: is unknown to this version: %w", row.Ref(), cairn.ErrUpgrade)
		}
		field := fieldByKey(&c.ClientsConfig, row.Section)
		field.Set(reflect.New(field.Type().Elem()))
		section, _ = server.section(&c)
		for key, value := range server.clusterDefaults {
			setValue(fieldByKey(section, key), key, value)
		}
	}
	allowed := ClusterKeys(cairn.Protocol(row.Section))
	for _, key := range slices.Sorted(maps.Keys(row.Values)) {
		if !slices.Contains(allowed, key) {
			return c, fmt.Errorf("%s: key %.40q: cannot be set for the cluster; want one of %s: %w", row.Ref(), key, strings.Join(allowed, ", "), cairn.ErrInvalid)
		}
		if want := setValue(fieldByKey(section, key), key, row.Values[key]); want != "" {
			return c, fmt.Errorf("%s.%s %.40q: want %s: %w", row.Section, key, row.Values[key], want, cairn.ErrInvalid)
		}
	}
	if err := section.validate(); err != nil {
		return c, err
	}
	for _, err := range c.validateForStartup() {
		if err != nil {
			return c, err
		}
	}
	return c, nil
}

// setValue parses the text of a key into its field. If the text is invalid, it returns what is wanted.
func setValue(field reflect.Value, key, text string) (want string) {
	host, port, _ := net.SplitHostPort(text)
	if key == "listen" && (net.ParseIP(host) == nil || !isWildcard(host) || parsePort(port) == 0) {
		return "an address that every node has, such as 0.0.0.0:PORT or [::]:PORT"
	}
	switch field.Kind() {
	case reflect.Bool:
		if text != "true" && text != "false" {
			return "true or false"
		}
		field.SetBool(text == "true")
	case reflect.Uint16:
		if field.SetUint(parsePort(text)); field.IsZero() {
			return "a port from 1 to 65535"
		}
	case reflect.Slice:
		field.Set(reflect.ValueOf([]string{text}))
	default:
		field.SetString(text)
	}
	return ""
}

// parsePort returns 0 if the text is not a port.
func parsePort(text string) uint64 {
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return 0
	}
	return port
}
