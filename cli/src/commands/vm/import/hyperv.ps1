$vm = Get-VM -Name 'app'
$fw = if ($vm.Generation -eq 2) { Get-VMFirmware -VM $vm }
$bios = Get-CimInstance Msvm_VirtualSystemSettingData -Namespace root\virtualization\v2 |
  Where-Object InstanceID -eq "Microsoft:$($vm.Id)"
[ordered]@{
  Name = $vm.Name; State = "$($vm.State)"; Generation = $vm.Generation
  ProcessorCount = $vm.ProcessorCount; MemoryStartup = $vm.MemoryStartup
  DynamicMemoryEnabled = $vm.DynamicMemoryEnabled
  SecureBoot = "$($fw.SecureBoot)"; SecureBootTemplate = $fw.SecureBootTemplate
  TpmEnabled = (Get-VMSecurity -VM $vm).TpmEnabled
  BIOSGUID = $bios.BIOSGUID; BIOSSerialNumber = $bios.BIOSSerialNumber
  BootOrder = @($fw.BootOrder | ForEach-Object {
    if ($_.Device.Path) { $_.Device.Path } else { "$($_.BootType)" } })
  HardDrives = @($vm.HardDrives | Select-Object Path, ControllerType, ControllerNumber,
    ControllerLocation, DiskNumber, SupportPersistentReservations, MaximumIOPS)
  DVDDrives = @($vm.DVDDrives | Select-Object Path)
  NetworkAdapters = @($vm.NetworkAdapters | Select-Object SwitchName, MacAddress, IsLegacy,
    @{ n = 'IsolationMode'; e = { "$($_.IsolationSetting.IsolationMode)" } },
    @{ n = 'DefaultIsolationID'; e = { $_.IsolationSetting.DefaultIsolationID } },
    @{ n = 'VlanSetting'; e = { $_.VlanSetting | Select-Object OperationMode, AccessVlanId } })
} | ConvertTo-Json -Depth 5 | Out-File -Encoding utf8 app.json
