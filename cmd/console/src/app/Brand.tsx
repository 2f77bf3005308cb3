export function Brand() {
  return (
    <div class="brand">
      <svg viewBox="0 0 24 24" aria-hidden="true" stroke-linejoin="round" stroke-linecap="round" stroke-width="2">
        <path d="M12 1.5l9 5v11l-9 5-9-5v-11z" fill="currentColor" stroke="currentColor" />
        <path d="M7 9l5 3 5-3m-5 3v6" fill="none" stroke="white" />
      </svg>
      minik8s
    </div>
  );
}
