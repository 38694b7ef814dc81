// A button that opens a list of further actions.
import { Ellipsis, type LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useId, useRef } from "preact/hooks";
import { Button, type ButtonProps } from "./button";

const GAP_PX = 4;

interface MenuProps {
  /** The accessible name, such as "Actions for web-1". */
  label: string;
  /** The visible text. Default: only an icon. */
  text?: string;
  icon?: LucideIcon;
  small?: boolean;
  /** It has no border. A small one never has. */
  ghost?: boolean;
  children: ComponentChildren;
}

/** The list is a popover, so that a scrolling table does not clip it and the browser handles Escape. */
export function Menu({ label, text, icon: Icon = Ellipsis, small, ghost = small, children }: MenuProps) {
  const id = useId();
  const button = useRef<HTMLButtonElement>(null);
  const list = useRef<HTMLDivElement>(null);

  const place = () => {
    const anchor = button.current?.getBoundingClientRect();
    if (!anchor || !list.current) return;
    const below = anchor.bottom < innerHeight * 0.6;
    const leftward = anchor.right > innerWidth / 2;
    Object.assign(list.current.style, {
      top: below ? `${anchor.bottom + GAP_PX}px` : "auto",
      bottom: below ? "auto" : `${innerHeight - anchor.top + GAP_PX}px`,
      left: leftward ? "auto" : `${anchor.left}px`,
      right: leftward ? `${document.documentElement.clientWidth - anchor.right}px` : "auto",
    });
  };
  const moveFocus = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!step || !list.current?.matches(":popover-open")) return;
    event.preventDefault();
    const items = [...list.current.querySelectorAll("button")];
    items.at((items.findIndex((item) => item === document.activeElement) + step) % items.length)?.focus();
  };
  const closeAfterChoice = (event: Event) => {
    if ((event.target as Element).closest("button:not([aria-disabled])")) list.current?.hidePopover();
  };

  return (
    <span class="menu" onKeyDown={moveFocus}>
      <button
        ref={button}
        type="button"
        class={`button ${text ? "" : "icon"} ${small ? "small" : ""} ${ghost ? "ghost" : ""}`}
        aria-label={text ? undefined : label}
        popovertarget={id}
        onClick={place}
      >
        <Icon />
        {text}
      </button>
      <div ref={list} id={id} popover="auto" role="group" aria-label={label} onClick={closeAfterChoice}>
        {children}
      </div>
    </span>
  );
}

export function MenuItem({ danger, ...props }: Omit<ButtonProps, "variant"> & { danger?: boolean }) {
  return <Button {...props} variant={danger ? "danger" : undefined} />;
}
