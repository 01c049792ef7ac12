package node

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// TestAllKeysDocumented checks that keys.go documents exactly the keys of Config.
func TestAllKeysDocumented(t *testing.T) {
	inCode := collectKeyPaths("", reflect.TypeFor[Config]())
	for _, s := range documentedSections() {
		for _, k := range s.keys {
			path := s.dottedKeyName(k)
			if !inCode[path] {
				t.Errorf("%s: is described twice, or not in the configuration", path)
			}
			delete(inCode, path)
			if k.description == "" || k.exampleValue() == "" {
				t.Errorf("%s: has no description or no example", path)
			}
		}
	}
	if len(inCode) > 0 {
		t.Errorf("keys.go does not describe %q", slices.Sorted(maps.Keys(inCode)))
	}
}

// collectKeyPaths returns the paths of all keys that are not sections.
func collectKeyPaths(prefix string, kind reflect.Type) map[string]bool {
	all := map[string]bool{}
	for i := range kind.NumField() {
		field := kind.Field(i)
		if !field.IsExported() {
			continue
		}
		path, inner := strings.TrimPrefix(prefix+"."+field.Tag.Get("toml"), "."), field.Type
		if field.Anonymous {
			path = prefix
		}
		if inner.Kind() == reflect.Map && inner.Elem().Kind() == reflect.Struct {
			path, inner = path+".NAME", inner.Elem()
		}
		if inner.Kind() == reflect.Pointer || inner.Kind() == reflect.Slice {
			inner = inner.Elem()
		}
		if inner.Kind() == reflect.Struct {
			maps.Copy(all, collectKeyPaths(path, inner))
		} else {
			all[path] = true
		}
	}
	return all
}

// TestDocumentedValuesAreValid checks that the documented example and default of every key are
// accepted.
func TestDocumentedValuesAreValid(t *testing.T) {
	for _, s := range documentedSections() {
		needed := ""
		for _, k := range s.keys {
			if k.required {
				needed += fmt.Sprintf("%s = %s\n", k.name, k.example)
			}
		}
		for _, k := range s.keys {
			for _, value := range []string{k.example, k.defaultValue} {
				lines := needed
				switch {
				case value == "":
					continue
				case k.name == "certificate" || k.name == "key":
					lines += "certificate = \"/c\"\nkey = \"/k\"\n"
				case k.name == "filesystem":
					lines += fmt.Sprintf("thin_pool = \"cairn\"\n%s = %s\n", k.name, value)
				case !k.required:
					lines += fmt.Sprintf("%s = %s\n", k.name, value)
				}
				switch s.header { // Each of these two sections needs the other.
				case "[oidc]":
					lines += "[[oidc.roles]]\ngroup = \"g\"\nrole = \"admin\"\n"
				case "[[oidc.roles]]":
					s.preamble = "[oidc]\nissuer = \"https://sso.example.com\"\nclient_id = \"cairn\""
				}
				if s.header != "" {
					lines = fmt.Sprintf("data_dir = \"/d\"\n%s\n%s\n%s", s.preamble, strings.Replace(s.header, "NAME", "offsite", 1), lines)
				}
				if _, err := ParseConfig([]byte(lines)); err != nil {
					t.Errorf("%s = %s: %v\n%s", s.dottedKeyName(k), value, err, lines)
				}
			}
		}
	}
}

// TestExampleConfigurationIsValid checks that the example file is valid as installed.
func TestExampleConfigurationIsValid(t *testing.T) {
	config, err := ParseConfig([]byte(ExampleConfiguration()))
	if err != nil || config.DataDir != "/var/lib/cairn" || config.Listen != DefaultListen || len(config.Pools) > 0 || config.NFS != nil {
		t.Errorf("%+v, %v", config, err)
	}
}
