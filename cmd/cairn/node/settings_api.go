package node

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/nodepools"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/settings"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

// settingsAPI implements server.Settings.
type settingsAPI struct{ node *Node }

func (s settingsAPI) CheckSetting(ctx context.Context, row *cairn.Setting) error {
	if _, ok := row.Repository(); ok {
		_, err := s.node.repositories.Check(ctx, row)
		return err
	}
	if err := checkProtocolValues(row, s.node.config); err != nil {
		return err
	}
	v := s.node.member.View()
	if old := v.OutdatedNodeNames(maxVersionSince); len(old) > 0 && row.Values["max_version"] != "" {
		return fmt.Errorf("%s: max_version is unknown to node %s; upgrade it first: %w", row.Ref(), old[0], cairn.ErrUpgrade)
	}
	key := changedClientKey(v.Setting(row.Section), row)
	for share := range v.Shares("") {
		if key != "" && string(share.Protocol) == row.Section {
			return fmt.Errorf("%s: a new value of %s would cut off the clients of %s after its next failover; delete that first, or keep the value: %w", row.Ref(), key, share.Ref(), cairn.ErrInUse)
		}
	}
	return nil
}

// changedClientKey returns a key whose change would keep clients from reaching their shares, or "".
// old may be nil.
func changedClientKey(old, next *cairn.Setting) string {
	if old == nil {
		return ""
	}
	defaults := protocolDefaults()
	before, _ := neutralConfig().withProtocol(old)
	after, _ := neutralConfig().withProtocol(next) // The caller has checked the values.
	protocol, server := cairn.Protocol(old.Section), defaults[old.Section+".server"]
	switch {
	case before.portOf(protocol) != after.portOf(protocol):
		return "the port"
	case cmp.Or(old.Values["server"], server) != cmp.Or(next.Values["server"], server):
		return "server"
	case cmp.Or(old.Values["squash"], defaults["nfs.squash"]) != cmp.Or(next.Values["squash"], defaults["nfs.squash"]):
		return "squash"
	}
	for _, key := range []string{"ignore_size", "subvolumes"} {
		if old.Values[key] == "true" && next.Values[key] != "true" {
			return key
		}
	}
	return ""
}

// neutralConfig returns a valid configuration that says nothing about any node.
func neutralConfig() Config {
	return Config{DataDir: "/var/lib/cairn", Listen: DefaultListen, Gossip: DefaultGossip, HTTP: DefaultHTTP}
}

// checkProtocolValues takes only the ports of Cairn from this node, because other nodes may differ.
func checkProtocolValues(row *cairn.Setting, own Config) error {
	config, err := neutralConfig().withProtocol(row)
	if err != nil {
		return err
	}
	port := config.portOf(cairn.Protocol(row.Section))
	if slices.ContainsFunc([]string{own.Listen, own.Gossip, own.HTTP}, func(address string) bool { return strings.HasSuffix(address, ":"+port) }) {
		return fmt.Errorf("%s: Cairn itself has port %s; choose another one: %w", row.Ref(), port, cairn.ErrInvalid)
	}
	return nil
}

func (s settingsAPI) OpenRepository(ctx context.Context, row *cairn.Setting, isNew bool) (string, error) {
	switch repository, err := s.node.repositories.Describe(row); {
	case err != nil:
		return "", err
	case isNew:
		repository.Secrets.ID = ""
		return repository.Create(ctx)
	default:
		return repository.Check(ctx)
	}
}

var _ server.RepositoryKeys = settingsAPI{}

func (s settingsAPI) AddRepositoryPassword(ctx context.Context, row *cairn.Setting, password string) error {
	repository, err := s.node.repositories.Describe(row)
	if err != nil {
		return err
	}
	return repository.AddPassword(ctx, password)
}

func (s settingsAPI) RemoveOldRepositoryPassword(ctx context.Context, row *cairn.Setting) error {
	repository, err := s.node.repositories.Describe(row)
	if err != nil {
		return err
	}
	return repository.RemoveOldPassword(ctx)
}

func (s settingsAPI) MemberRepository() string {
	if name, _ := s.node.config.memberRepository(); name != "" { // The configuration is valid.
		return name
	}
	for _, row := range s.node.repositories.Saved() {
		// The state decides, because a node that cannot save a change must still close the repository.
		if current := s.node.member.View().Setting(row.Section); current != nil && current.IsOpenToMembers() {
			return row.Ref().Name
		}
	}
	return ""
}

func (s settingsAPI) ReadConfig(ctx context.Context, node cairn.NodeID) (*peerv1.ReadConfigResponse, error) {
	if node == s.node.member.Identity().Node {
		return configService{node: s.node}.ReadConfig(ctx, nil)
	}
	conn, err := s.node.member.Conn(ctx, node)
	if err != nil {
		return nil, err
	}
	response, err := peerv1.NewConfigServiceClient(conn).ReadConfig(ctx, &peerv1.ReadConfigRequest{})
	if err != nil {
		return nil, fmt.Errorf("it does not respond, or has an older version: %w", cairn.ErrUnavailable)
	}
	return response, nil
}

// configService implements peerv1.ConfigServiceServer.
type configService struct {
	peerv1.UnimplementedConfigServiceServer
	node *Node
}

func (s configService) ReadConfig(context.Context, *peerv1.ReadConfigRequest) (*peerv1.ReadConfigResponse, error) {
	n := s.node
	added := n.pools.Added()
	config, served := n.live.Load().withPools(added), n.served().config
	for _, protocol := range cairn.SettingProtocols() {
		fieldByKey(&config.ClientsConfig, string(protocol)).Set(fieldByKey(&served.ClientsConfig, string(protocol)))
	}
	lister := valueLister{settings: make(map[string]*cairn.Setting), added: added, defaults: documentedDefaults()}
	for protocol, server := range n.served().servers {
		lister.settings[string(protocol)] = server.setting
	}
	config.Backups = make(map[string]BackupConfig)
	maps.Copy(config.Backups, n.config.Backups)
	for _, row := range n.repositories.Saved() {
		config.Backups[row.Ref().Name] = BackupConfig{Repository: row.Values[cairn.SettingLocation], Members: row.IsOpenToMembers()}
		lister.settings[row.Section] = row
	}
	lister.list("", "", reflect.ValueOf(config))
	for _, row := range n.repositories.Saved() { // A node's file has no such key.
		if retention := row.Values[cairn.SettingAppendOnly]; retention != "" {
			lister.values = append(lister.values, &pb.ConfigValue{Key: row.Section + "." + cairn.SettingAppendOnly, Value: retention, Source: "cluster"})
		}
	}

	sections, inFile := make(map[string]*peerv1.SectionState), &peerv1.SectionState{State: string(cairn.SettingInFile)}
	for section, s := range n.settings.States() {
		sections[section] = &peerv1.SectionState{State: string(s.State), Reason: s.Reason, UpdatedAt: s.UpdatedAt}
	}
	for protocol, gate := range n.served().fences() {
		if old := sections[string(protocol)]; old.GetState() != string(cairn.SettingApplied) {
			continue
		} else if err := gate.CheckServer(); err != nil {
			sections[string(protocol)] = &peerv1.SectionState{State: string(cairn.SettingFailed), Reason: settings.DescribeFailure(err), UpdatedAt: old.GetUpdatedAt()}
		}
	}
	for name := range n.config.Backups {
		sections[cairn.RepositorySection(name)] = inFile
	}
	for _, protocol := range cairn.SettingProtocols() {
		if n.config.hasSection(string(protocol)) {
			sections[string(protocol)] = inFile
		}
	}
	return &peerv1.ReadConfigResponse{Values: lister.values, Sections: sections}, nil
}

// documentedDefaults returns the default of each key that has one, such as "smb.port".
func documentedDefaults() map[string]string {
	defaults := make(map[string]string)
	for _, s := range documentedSections() {
		for _, k := range s.keys {
			defaults[strings.Replace(s.dottedKeyName(k), ".NAME", "", 1)] = strings.ReplaceAll(strings.Trim(k.defaultValue, `"`), ", ", ",")
		}
	}
	return defaults
}

// valueLister lists the values of a configuration with their sources.
type valueLister struct {
	settings map[string]*cairn.Setting // the sections that come from the cluster
	added    []nodepools.Spec
	defaults map[string]string
	values   []*pb.ConfigValue
}

// list adds the values in v. key is its name for users, and docKey lacks the names of repeated sections.
func (l *valueLister) list(key, docKey string, v reflect.Value) {
	join := func(prefix, name string) string { return strings.Trim(prefix+"."+name, ".") }
	switch {
	case v.Kind() == reflect.Pointer:
		if !v.IsNil() {
			l.list(key, docKey, v.Elem())
		}
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			field := v.Type().Field(i)
			if !field.IsExported() && !field.Anonymous { // Config has the key of the data directory.
				continue
			}
			name := field.Tag.Get("toml") // empty for an embedded struct
			l.list(join(key, name), join(docKey, name), v.Field(i))
		}
	case v.Kind() == reflect.Map:
		for _, name := range slices.SortedFunc(slices.Values(v.MapKeys()), func(a, b reflect.Value) int { return strings.Compare(a.String(), b.String()) }) {
			l.list(join(key, name.String()), docKey, v.MapIndex(name))
		}
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct:
		for i := range v.Len() {
			name := fmt.Sprint(i)
			if field := v.Index(i).FieldByName("Name"); field.IsValid() {
				name = field.String()
			}
			l.list(join(key, name), docKey, v.Index(i))
		}
	default:
		l.add(key, docKey, v)
	}
}

func (l *valueLister) add(key, docKey string, v reflect.Value) {
	value := &pb.ConfigValue{Key: key, Value: fmt.Sprint(v), Source: "file"}
	if v.Kind() == reflect.Slice {
		list, _ := json.Marshal(v.Interface()) // A list of strings has no errors.
		value.Value = string(list)
	}
	if key == "unlock_command" {
		value.Value = "(hidden)" // It may contain a token.
	}
	var setting *cairn.Setting
	dot := strings.LastIndexByte(key, '.')
	if dot >= 0 {
		setting = l.settings[key[:dot]]
	}
	switch initial := l.defaults[docKey]; {
	case setting != nil && setting.Values[key[dot+1:]] != "":
		value.Source = "cluster"
	case v.IsZero() && initial == "":
		return
	case v.IsZero():
		value.Value, value.Source = initial, "default"
	case setting != nil || value.GetValue() == initial:
		value.Source = "default"
	case slices.ContainsFunc(l.added, func(p nodepools.Spec) bool { return key == "pool."+p.Name+strings.TrimPrefix(docKey, "pool") }):
		value.Source = "command"
	case docKey == "webhook.url" || docKey == "log.traces": // A URL may have a token in it.
		value.Value = "(hidden)"
	}
	l.values = append(l.values, value)
}
