// Creates, reads and deletes a VM with the generated client. Arguments: a node's URL and a volume.
package main

import (
	"context"
	"log"
	"net/http"
	"os"

	"baton"
)

const diskBytes = 5 << 30

func must[T any](reply T, _ *http.Response, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return reply
}

func expect(holds bool, what string) {
	if !holds {
		log.Panic("expected ", what)
	}
}

func main() {
	config := baton.NewConfiguration()
	config.Servers = baton.ServerConfigurations{{URL: os.Args[1]}}
	api := baton.NewAPIClient(config)
	ctx := context.WithValue(context.Background(), baton.ContextAccessToken, os.Getenv("BATON_TOKEN"))

	volume := must(api.VolumesAPI.VolumeGet(ctx, os.Args[2]).Execute())
	expect(volume.GetSizeBytes() > 1<<31, "a volume of more than 2 GiB")
	expect(len(must(api.NodesAPI.NodeList(ctx).Execute()).Nodes) == 3, "three nodes")

	spec := baton.VmSpecInput{
		Vcpus:     baton.PtrInt64(1),
		MemoryMib: baton.PtrInt64(64),
		Disks:     []baton.DiskSpecInput{{Volume: volume.Name, SizeBytes: baton.PtrInt64(diskBytes)}},
	}
	spec.SetBoot(baton.VmSpecInputBootOneOf2AsVmSpecInputBoot(baton.NewVmSpecInputBootOneOf2(baton.DiskBootInput{})))
	request := baton.VmApplyRequest{}
	request.SetSpec(spec)
	must(api.VmsAPI.VmApply(ctx, "typed").IfNoneMatch("*").VmApplyRequest(request).Execute())

	vm, response, err := api.VmsAPI.VmGet(ctx, "typed").Execute()
	expect(must(vm, response, err).Disks[0].GetSizeBytes() == diskBytes, "a disk of 5 GiB")
	listed := must(api.VmsAPI.VmList(ctx).Fields("vms.name").Execute()).Vms
	expect(listed[0].GetName() == "typed" && !listed[0].HasState(), "only the selected field")
	must(api.VmsAPI.VmDelete(ctx, "typed").IfMatch(response.Header.Get("ETag")).Execute())
}
