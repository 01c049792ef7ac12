package virtual

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cairn-storage/cairn/rpc/openstack"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

// frontEnds are the real APIs of a process. They have no port, so only the leader's accept changes.
type frontEnds struct {
	native    *server.Server
	openStack *openstack.Handler
}

func (p *process) newFrontEnds(logger *slog.Logger) frontEnds {
	config := p.core.APIConfig()
	config.Logger, config.Storage = logger, server.Storage{PoolFree: p.member.PoolFree, Backups: backupCatalog{repository: &p.world.repository}}
	api := server.New(config)
	handler, err := openstack.New(openstack.Config{API: api, Logger: logger})
	p.must(err)
	return frontEnds{api, handler}
}

// backupCatalog gives the API access to the fake repository.
type backupCatalog struct {
	server.Backups // nil, because only clusters with older nodes call Save and Load
	repository     *fakeRepository
}

func (c backupCatalog) List(_ context.Context, repository string) (all []*pb.Backup, _ error) {
	for _, b := range c.repository.listBackups("") {
		s := b.source
		all = append(all, &pb.Backup{
			Id: b.ID, Repository: repository, Share: s.Ref().String(), ShareId: string(s.ID), Project: string(s.Project),
			Protocol: string(s.Protocol), Type: s.Type, Size: s.Size, Task: string(b.task),
			Bytes: s.Size, // A full share is restored with a larger size, and then shrinks.
		})
	}
	return all, nil
}

func (c backupCatalog) Delete(_ context.Context, _, id string) error {
	c.repository.mu.Lock()
	defer c.repository.mu.Unlock()
	c.repository.backups = slices.DeleteFunc(c.repository.backups, func(b savedBackup) bool { return b.ID == id })
	return nil
}

// parseCall parses the name of a method, followed by its request in protobuf's text format.
func parseCall(text string) (method string, request proto.Message, err error) {
	name, fields, _ := strings.Cut(text, " ")
	protoregistry.GlobalFiles.RangeFilesByPackage("cairn.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			if service := file.Services().Get(i); service.Methods().ByName(protoreflect.Name(name)) != nil {
				method = fmt.Sprintf("/%s/%s", service.FullName(), name)
			}
		}
		return method == ""
	})
	kind, err := protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName("cairn.v1." + name + "Request"))
	if err != nil {
		return "", nil, err
	}
	request = kind.New().Interface()
	return method, request, prototext.Unmarshal([]byte(fields), request)
}
