# A guest in one boot sector that uses only emulated devices: the IDE disk, the RTL8139 and the serial port.
#
# Sector 1 holds a counter. About once a second, the guest reads it, writes the next value and flushes. It then prints
# a '#', and broadcasts three words to UDP port 7003: the counter at boot, the value read, and the value written.

    .code16
    .set base, 0x7c00
    .set buffer, 0x8000
    .set frame, base + 256
    .set at_boot, frame + 42
    .set found, at_boot + 2
    .set written, at_boot + 4

start:
    cli
    xor %ax, %ax
    mov %ax, %ds
    mov %ax, %es
    mov %ax, %ss
    mov $base, %sp
    cld

    mov $0xb102, %ax            # PCI BIOS: find the NIC
    mov $0x8139, %cx
    mov $0x10ec, %dx
    xor %si, %si
    int $0x1a
    mov $0xb10c, %ax            # enable its ports and DMA
    mov $4, %di
    mov $5, %cx
    int $0x1a
    mov $0xb109, %ax            # BP: its first port
    mov $0x10, %di
    int $0x1a
    and $0xfffc, %cx
    mov %cx, %bp
    lea 0x37(%bp), %dx          # enable the transmitter
    mov $4, %al
    out %al, %dx
    xor %bx, %bx                # BX: the offset of the next of its four descriptors
    sti

    call read
    mov %ax, at_boot
    mov %ax, written
next:
    call read
    mov %ax, found
    incw written
    mov written, %ax
    mov %ax, buffer
    mov $0x30, %ah              # WRITE SECTORS
    call command
    mov $buffer, %si
    rep outsw
    call await_disk
    mov $0xe7, %ah              # FLUSH CACHE
    call command

    mov $0x3f8, %dx
    mov $35, %al
    out %al, %dx
    lea 0x20(%bp), %dx          # the frame's address
    add %bx, %dx
    mov $frame, %eax
    out %eax, %dx
    sub $0x10, %dx              # its length, which sends it
    mov $60, %eax
    out %eax, %dx
    add $4, %bx
    and $12, %bx

    mov $18, %cx                # timer ticks
1:  hlt
    loop 1b
    jmp next

# Returns the disk's counter in AX.
read:
    mov $0x20, %ah              # READ SECTORS
    call command
    mov $buffer, %di
    rep insw
    mov buffer, %ax
    ret

# Issues the ATA command AH for sector 1. Returns the data port in DX, and the words of a sector in CX.
command:
    mov $(base + registers - start), %si
    mov $0x1f6, %dx
    mov $5, %cx
1:  lodsb
    out %al, %dx
    dec %dx
    loop 1b
    mov $0x1f7, %dx
    mov %ah, %al
    out %al, %dx
await_disk:
    hlt                         # dom0 needs the only CPU to serve the request
    mov $0x1f7, %dx
    in %dx, %al
    test $0x81, %al             # busy, or failed for good
    jnz await_disk
    mov $0x1f0, %dx
    mov $256, %cx
    ret

registers:
    .byte 0xe0, 0, 0, 1, 1      # drive, sector number and count

    .org frame - base
    .byte 255, 255, 255, 255, 255, 255, 0xaa, 0, 0, 0, 0, 0x10, 8, 0                        # Ethernet
    .byte 0x45, 0, 0, 34, 0, 0, 0, 0, 64, 17, 0x70, 0xc2, 10, 0, 0, 10, 255, 255, 255, 255  # IP
    .byte 0x1b, 0x5b, 0x1b, 0x5b, 0, 14, 0, 0                                               # UDP

    .org 510
    .word 0xaa55
